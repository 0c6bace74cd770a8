//go:build room

package labtest

import (
	"slices"
	"testing"

	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/provision"
)

// neverAway is for a server that is never away: nothing is on its way for long then, and a node that hangs need not be reset.
const neverAway = " --late-writes no"

// startNFS has a node serve NFS, and adds the storage vms on it. The nodes have no kernel that mounts it: their QEMUs open the images by themselves.
func (r *room) startNFS(server, options string) {
	r.t.Helper()
	r.Shell(server, provision.NFSScript)
	address := lab.ClusterAddress(slices.Index(r.names, server) + 1)
	r.Must("n1", "storage add nfs vms --server "+address+" --export "+provision.NFSExport+" --client qemu"+options)
}

// Nothing but the lease and the guard keeps two writers of an image on NFS apart: neither the server nor QEMU's client knows locks.
func TestAGuestOnNFSOutlivesItsNode(t *testing.T) {
	r := open(t)
	st := r.Cluster("n1")
	lost := r.otherThan(st.Manager, st.Leader)
	r.startNFS(st.Leader, neverAway)
	g := r.Guest(147).On(lost)
	l := g.Ledger()
	r.Must("n1", "vm disk move 147 virtio0 --delete --storage vms --format qcow2")
	l.MustGoOn(patience)
	g.Protected()
	since := r.PowerOff(lost)
	g.MustStartElsewhere(lost, since)
	g.MustAnswer(patience)
	l.MustGoOn(patience)
	l.MustBeWhole()
	r.PowerOn(lost)
	r.AllWell()
	r.hang(g.QEMU().node, byGuard, g)
}
