//go:build lab

package labtest

import (
	"slices"
	"testing"

	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/provision"
)

// noLateWrites declares that no write can reach the storage after its guest was frozen. That holds for a server that
// never fails, since no write stays in flight for long. A hung node then need not be reset.
const noLateWrites = " --late-writes no"

// startNFS starts an NFS server on a node and adds the storage vms on it. The nodes' kernel cannot mount NFS, so QEMU
// opens the images with its own client.
func (r *testLab) startNFS(server, options string) {
	r.t.Helper()
	r.Shell(server, provision.NFSScript)
	address := lab.ClusterAddress(slices.Index(r.names, server) + 1)
	r.Must("n1", "storage add nfs vms --server "+address+" --export "+provision.NFSExport+" --client qemu"+options)
}

// Only the HA lease and the guard (the node's self-fencing daemon) prevent two writers of an image on NFS: neither the
// server nor QEMU's client supports locks.
func TestGuestOnNFSSurvivesNodeFailure(t *testing.T) {
	r := open(t)
	st := r.Cluster("n1")
	lost := r.otherThan(st.Manager, st.Leader)
	r.startNFS(st.Leader, noLateWrites)
	g := r.Guest(147).On(lost)
	l := g.StartWriteVerifier()
	r.Must("n1", "vm disk move 147 virtio0 --delete --storage vms --format qcow2")
	l.MustProgress(waitTimeout)
	g.WithHA()
	since := r.PowerOff(lost)
	g.MustStartElsewhere(lost, since)
	g.MustRespond(waitTimeout)
	l.MustProgress(waitTimeout)
	l.MustBeIntact()
	r.PowerOn(lost)
	r.AwaitHealthy()
	r.hang(g.QEMU().node, byGuard, g)
}
