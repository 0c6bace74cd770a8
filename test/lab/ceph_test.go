//go:build lab

package labtest

import (
	"context"
	"fmt"
	"net/netip"
	"path"
	"slices"
	"strings"
	"testing"
	"time"
	"uuid"

	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/ceph/cephtest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
)

// cephDir is the directory of each node's Ceph data.
const cephDir = "/var/lib/sauh/ceph"

// storageNode runs Ceph programs on a lab node.
type storageNode struct {
	r    *testLab
	name string
}

func (n storageNode) Output(ctx context.Context, argv ...string) ([]byte, error) {
	return n.r.Exec(ctx, n.name, argv...).Output()
}

func (n storageNode) Start(log string, argv ...string) (cephtest.Process, error) {
	line := fmt.Sprintf("setsid %s </dev/null >>%s 2>&1 & echo $!", strings.Join(argv, " "), log)
	pid, err := n.Output(context.Background(), "sh", "-c", line)
	return nodeProcess{n, strings.TrimSpace(string(pid)), n.r.initOf(n.name)}, err
}

type nodeProcess struct {
	storageNode
	pid  string
	init int // identifies the boot in which pid was valid
}

// Kill implements cephtest.Process. It does nothing if the node has lost power since.
func (p nodeProcess) Kill() {
	if p.r.initOf(p.name) != p.init {
		return // after a reboot the pid belongs to another process
	}
	_, _ = p.Output(context.Background(), "sh",
		"-c", "kill -9 "+p.pid+"; while kill -0 "+p.pid+" 2>/dev/null; do sleep 0.05; done")
}

// startCeph starts a Ceph cluster on all nodes, with the pool rbd and the storage "fast" on it.
func (r *testLab) startCeph() *cephtest.Runner {
	r.t.Helper()
	var nodes []cephtest.Node
	for i, name := range r.names {
		nodes = append(nodes, cephtest.Node{
			Name: name, Address: netip.MustParseAddr(fmt.Sprintf("10.10.2.%d", i+1)), Dir: cephDir,
			OSDs: []cephtest.OSD{{ID: i, UUID: uuid.New().String(), Size: 4 * units.GiB}},
		})
	}
	cluster := cephtest.New(nodes, len(nodes))
	run := cephtest.NewRunner(cluster, func(n cephtest.Node) cephtest.Host { return storageNode{r, n.Name} })
	ctx := r.ctx(waitTimeout)
	for _, n := range nodes {
		r.insideOf(n.Name, func() error { return cephtest.NewRunner(cluster, nil).Create(ctx, n) })
		r.Shell(n.Name, "mkdir -p /etc/ceph && cp "+n.Conf()+" /etc/ceph/ceph.conf && cp "+n.Keyring()+
			" /etc/ceph/ceph.client.admin.keyring")
	}
	if err := run.StartNew(ctx); err != nil {
		r.t.Fatal(err)
	}
	if err := run.CreatePool(ctx, cephtest.Pool{Name: "rbd", PGs: 16, Size: 3, MinSize: 2}); err != nil {
		r.t.Fatal(err)
	}
	if err := run.Await(ctx, ceph.Status.Ready); err != nil {
		r.t.Fatal(err)
	}
	// otherwise a hung node is reset, together with its Ceph daemons
	r.Must("n1", "storage add rbd fast --late-writes no")
	return run
}

// cephPorts are the ports of the monitors and the other Ceph daemons.
const cephPorts = "3300, 6789, 6800-7300"

// The node's guests also lose the node's own monitor and OSD. If all nodes lose each other's daemons, no guest is
// relocated.
func TestGuestLeavesTheOnlyNodeThatCannotReachCeph(t *testing.T) {
	r := open(t)
	r.startCeph()
	g := r.onCeph(157, "n3")
	g.WithHA().losesPath(cephPorts)

	old, l := g.QEMU(), g.StartWriteVerifier()
	var restores []func()
	for _, n := range r.names {
		restores = append(restores, r.blockPorts(n, cephPorts))
	}
	r.waitOut(40 * time.Second)
	for _, restore := range restores {
		restore()
	}
	r.AwaitHealthy()
	if now := g.QEMU(); now.pid != old.pid {
		t.Errorf("the guest was restarted: %v, previously %v", &now, &old)
	}
	l.MustProgress(waitTimeout)
	l.MustBeIntact()
}

// onCeph creates a guest on the storage of startCeph.
func (r *testLab) onCeph(id model.VMID, node string) *guest {
	r.t.Helper()
	g := r.Guest(id)
	g.storage = "fast"
	return g.On(node)
}

// fenceByBlocklist configures the Ceph blocklist as the fencing method of all nodes.
func (r *testLab) fenceByBlocklist() {
	r.t.Helper()
	r.Must("n1", "ha fence set ceph blocklist storages=fast")
	r.AwaitFenceTests()
}

// The power is cut as soon as HA reports the guest as started: from then on it must be recoverable. Whether the
// blocklist or the lease fences the node first depends on the machine; the next test shows that Ceph refuses the node.
func TestGuestOnCephSurvivesNodeFailure(t *testing.T) {
	r := open(t)
	r.startCeph()
	r.fenceByBlocklist()
	lost := r.otherThan(r.Cluster("n1").Manager, "n1")
	g := r.onCeph(145, "n1")
	l := g.StartWriteVerifier()
	g.Migrate("n1", lost, true)
	l.MustProgress(waitTimeout)
	g.WithHA()
	since := r.PowerOff(lost)
	g.MustStartElsewhere(lost, since)
	r.managerLogged(since, "ceph: blocklist fences "+lost)
	g.MustRespond(waitTimeout)
	l.MustProgress(waitTimeout)
	l.MustBeIntact()
}

// A node that was fenced by the blocklist can use Ceph again when it returns. When it then hangs, only Ceph keeps its
// old QEMU from writing.
func TestCephRefusesAHungNodeAndServesOneThatReturned(t *testing.T) {
	r := open(t)
	run := r.startCeph()
	r.fenceByBlocklist()
	owner := r.otherThan(r.Cluster("n1").Manager, "n1") // n1 runs the test's Ceph commands
	g := r.Guest(145).On(owner)
	l := g.StartWriteVerifier()
	r.Must("n1", "vm disk move 145 virtio0 --delete --storage fast")
	l.MustProgress(waitTimeout)
	g.WithHA()
	other := g.MustStartElsewhere(owner, r.PowerOff(owner)).node
	g.MustRespond(waitTimeout)
	r.PowerOn(owner)
	i := slices.IndexFunc(run.Nodes, func(n cephtest.Node) bool { return n.Name == owner })
	for _, d := range run.Daemons(run.Nodes[i]) {
		run.Stop(d)
		if err := run.Start(d); err != nil {
			t.Error(path.Base(d.Dir()), err)
		}
	}
	r.AwaitHealthy()
	if err := run.Await(r.ctx(waitTimeout), ceph.Status.Ready); err != nil {
		t.Fatal(err)
	}
	r.Eventually(owner+" reaches Ceph", waitTimeout, func() error {
		return r.Exec(r.ctx(attemptTimeout), owner, "rbd", "ls").Run()
	})
	r.AwaitHealthy()
	g.Migrate(other, owner, true)
	l.MustProgress(waitTimeout)
	l.MustBeIntact()

	unmanaged := r.onCeph(146, owner) // not HA-managed, but the blocklist applies to it too
	own, was := unmanaged.StartWriteVerifier(), unmanaged.QEMU()
	r.hang(owner, byBlocklist, g)
	own.MustProgress(waitTimeout)
	own.MustBeIntact()
	if now := unmanaged.QEMU(); now.pid == was.pid {
		t.Error("the guest whose I/O Ceph rejected was not restarted")
	}
}
