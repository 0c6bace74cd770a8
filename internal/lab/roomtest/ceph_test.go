//go:build room

package roomtest

import (
	"context"
	"fmt"
	"net/netip"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/ceph/cephtest"
	"sauh.dev/sauh/internal/core/units"
)

// cephDir has a node's part of Ceph, in each node under the same name.
const cephDir = "/var/lib/sauh/ceph"

// storageNode runs programs of Ceph in a node of the room.
type storageNode struct {
	r    *room
	name string
}

func (n storageNode) Output(ctx context.Context, argv ...string) ([]byte, error) {
	return n.r.Exec(ctx, n.name, argv...).Output()
}

func (n storageNode) Start(log string, argv ...string) (cephtest.Process, error) {
	line := fmt.Sprintf("setsid %s </dev/null >>%s 2>&1 & echo $!", strings.Join(argv, " "), log)
	pid, err := n.Output(context.Background(), "sh", "-c", line)
	return inNode{n, strings.TrimSpace(string(pid))}, err
}

type inNode struct {
	storageNode
	pid string
}

// Kill implements cephtest.Process. Whatever died with its node is dead already.
func (p inNode) Kill() {
	_, _ = p.Output(context.Background(), "sh", "-c", "kill -9 "+p.pid+"; while kill -0 "+p.pid+" 2>/dev/null; do sleep 0.05; done")
}

// startCeph gives the room a cluster of Ceph on all nodes, with the pool rbd and the storage "fast" on it, until the end of the test.
func (r *room) startCeph() *cephtest.Runner {
	r.t.Helper()
	var nodes []cephtest.Node
	for i, name := range r.names {
		nodes = append(nodes, cephtest.Node{
			Name: name, Address: netip.MustParseAddr(fmt.Sprintf("10.10.2.%d", i+1)), Dir: cephDir,
			OSDs: []cephtest.OSD{{ID: i, UUID: ceph.NewUUID(), Size: 4 * units.GiB}},
		})
	}
	cluster := cephtest.New(nodes, len(nodes))
	run := cephtest.NewRunner(cluster, func(n cephtest.Node) cephtest.Host { return storageNode{r, n.Name} })
	ctx := r.ctx(2 * time.Minute)
	for _, n := range nodes {
		r.insideOf(n.Name, func() error { return cephtest.NewRunner(cluster, nil).Create(ctx, n) })
		r.Shell(n.Name, "mkdir -p /etc/ceph && cp "+n.Conf()+" /etc/ceph/ceph.conf && cp "+n.Keyring()+" /etc/ceph/ceph.client.admin.keyring")
	}
	r.t.Cleanup(func() {
		if a := r.Sauh("n1", "storage remove fast"); a.code != 0 && !r.t.Failed() { // after a failure it may not be there
			r.t.Errorf("something is left on Ceph: %s", a)
		}
		for _, n := range nodes {
			for _, d := range cluster.Daemons(n) {
				run.Stop(d)
			}
			r.Shell(n.Name, "rm -rf /etc/ceph/* "+cephDir)
		}
	})
	if err := run.StartNew(ctx); err != nil {
		r.t.Fatal(err)
	}
	if err := run.CreatePool(ctx, cephtest.Pool{Name: "rbd", PGs: 16, Size: 3, MinSize: 2}); err != nil {
		r.t.Fatal(err)
	}
	if err := run.Await(ctx, ceph.Status.Ready); err != nil {
		r.t.Fatal(err)
	}
	r.Must("n1", "storage add rbd fast --late-writes no") // or a node that hangs is reset, and its part of Ceph with it
	return run
}

// cephPorts are those of its monitors and of its other daemons.
const cephPorts = "3300, 6789, 6800-7300"

// The node's own monitor and OSD are cut off with its guests. Nobody moves when all nodes have lost one another's.
func TestAGuestLeavesTheNodeThatAloneCannotReachCeph(t *testing.T) {
	r := open(t)
	r.startCeph()
	g := r.Guest(157).On("n3")
	r.Must("n1", "vm disk move 157 virtio0 --delete --storage fast")
	g.Protected().losesPath(cephPorts)

	old, l := g.QEMU(), g.Ledger()
	var back []func()
	for _, n := range r.names {
		back = append(back, r.cutPath(n, cephPorts))
	}
	r.waitOut(40 * time.Second)
	for _, mend := range back {
		mend()
	}
	r.AllWell()
	if now := g.QEMU(); now.pid != old.pid {
		t.Errorf("it was restarted: %v, before %v", &now, &old)
	}
	l.MustGoOn(patience)
	l.MustBeWhole()
	r.Must("n1", "ha remove vm:157")
	r.Must("n1", "vm disk move 157 virtio0 --delete --storage nas")
}

// A guest on Ceph keeps running whatever node is lost, and where its own node is lost Ceph itself keeps the old QEMU from writing.
func TestAGuestOnCephOutlivesItsNode(t *testing.T) {
	r := open(t)
	run := r.startCeph()
	lost := r.otherThan(r.Cluster("n1").Manager, "n1") // n1 answers for Ceph
	g := r.Guest(145).On(lost)
	l := g.Ledger()
	r.Must("n1", "vm disk move 145 virtio0 --delete --storage fast")
	l.MustGoOn(patience)
	g.Migrate(lost, "n1", true)
	g.Migrate("n1", lost, true)
	l.MustGoOn(patience)
	r.Must("n1", "ha fence set ceph blocklist storages=fast")
	r.Rehearsed()
	g.Protected()
	since := r.PowerOff(lost)
	g.MustStartElsewhere(lost, since)
	r.managersLog(since, "ceph: blocklist shoots "+lost)
	g.MustAnswer(patience)
	l.MustGoOn(patience)
	l.MustBeWhole()
	r.PowerOn(lost)
	i := slices.IndexFunc(run.Nodes, func(n cephtest.Node) bool { return n.Name == lost })
	for _, d := range run.Daemons(run.Nodes[i]) {
		run.Stop(d)
		if err := run.Start(d); err != nil {
			t.Error(path.Base(d.Dir()), err)
		}
	}
	r.AllWell()
	owner := g.QEMU().node
	free := r.Guest(146).On(owner) // nobody takes it over, and Ceph refuses its node all the same
	r.Must("n1", "vm disk move 146 virtio0 --delete --storage fast")
	own, was := free.Ledger(), free.QEMU()
	r.hang(owner, byRefusal, g)
	own.MustGoOn(2 * patience)
	own.MustBeWhole()
	if now := free.QEMU(); now.pid == was.pid {
		t.Error("the guest whose disk Ceph had refused was not started anew")
	}
	r.Must("n1", "vm disk move 146 virtio0 --delete --storage nas")
	r.Must("n1", "ha remove vm:145")
	r.Must("n1", "vm disk move 145 virtio0 --delete --storage nas")
	l.MustBeWhole()
}
