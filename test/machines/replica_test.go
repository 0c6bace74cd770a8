//go:build lab && machines

package machines

import (
	"fmt"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

// awaitInSync waits until the synchronous replica of a guest of m is in sync, and compares it with the guest's disks.
func (g *probeGuest) awaitInSync(m *machine) {
	g.t.Helper()
	m.until("the replica to be in sync", fmt.Sprintf("sauh replication run %d-0", g.id))
	m.run(fmt.Sprintf("sauh replication verify %d-0", g.id))
}

// The guests' node and that of their replicas lose power together, and only the latter returns. So the guests continue
// with what the replicas had flushed.
func synchronousReplicasSurviveAPowerLoss(t *testing.T) {
	s := startWithZFSAndLVM(t, 2)
	n1, n2 := s.nodes[0], s.nodes[1]
	for _, m := range s.nodes[:2] {
		m.run("sauh disk zfs create tank /dev/vdb --add-storage; sauh disk lvmthin create thin /dev/vdc --add-storage")
	}
	// One step at a time, because a node has one emulated CPU.
	const unused = "--set agent=1 --set virtio1=%s:0.0625,discard=on,serial=unused"
	replicated := func(id int, storage, options string) *probeGuest {
		g := n1.createGuest(id, storage, options)
		g.awaitWrites()
		if options != "" {
			n1.run("dd if=/dev/urandom bs=1M count=16 conv=fsync status=none of=" + device(id, "virtio1"))
		}
		n1.run(fmt.Sprintf("sauh replication add %d --to n2 --mode sync", id))
		return g
	}
	zvol := replicated(100, "tank", fmt.Sprintf(unused, "tank")+" --set tpmstate0=tank:1,version=v2.0")
	n1.run("sauh vm shutdown 100 --timeout 5m; sauh vm start 100") // for its TPM
	zvol.awaitWrites()
	zvol.trimFrees(n1, n2, "zpool sync; zfs get -Hpo value referenced tank/")
	thin := replicated(101, "thin", fmt.Sprintf(unused, "thin"))
	thin.trimFrees(n1, n2, "lvs --noheadings -o data_percent thin/")
	file := replicated(102, "local", "")
	file.awaitInSync(n1)
	zvol.addToHA(n1)
	file.awaitWrites()
	n1.until("all replicas to be in sync", "test $(sauh replication list | grep -c ' in-sync') = 3")

	forEach(s.nodes[:2], (*machine).kill)
	n2.boot()
	zvol.recoveredOn(s.nodes[1:2])
	zvol.awaitWrites()
	n2.until("the guest to fail over", "sauh vm failover 102 --to n2 --node-is-off --start")
	file.verify(2)
	n2.run("sauh vm stop 102")
	n2.until("the guest to fail over", "sauh vm failover 101 --to n2 --node-is-off --start")
	thin.verify(2)

	n1.boot()
	s.awaitCluster()
	thin.awaitInSync(n2)
	n2.run("sauh vm stop 101")
	zvol.awaitInSync(n2)
	n2.run("sauh ha remove vm:100")
	n2.until("the guest to migrate", "sauh vm migrate 100 --online --to n1")
	zvol.awaitInSync(n1)
	zvol.verify(3)
}

// trimFrees checks that a trim shrinks both virtio1 and its replica. usage is a command that prints the size of the
// volume whose name is appended to it.
func (g *probeGuest) trimFrees(primary, replica *machine, usage string) {
	g.t.Helper()
	g.awaitInSync(primary)
	usage += primary.run(fmt.Sprintf(`sauh qm config %d | sed -n 's/^virtio1: [^:]*:\([^,]*\).*/\1/p'`, g.id))
	before := map[*machine]float64{}
	used := func(m *machine) (n float64) {
		testutil.Must(g.t, m.decode(usage, &n))
		return n
	}
	before[primary], before[replica] = used(primary), used(replica)
	primary.run(fmt.Sprintf("sauh vm agent %d trim", g.id))
	g.awaitInSync(primary)
	for m, was := range before {
		until(g.t, m.name+" to free the space", func() error {
			now := used(m)
			return errorUnless(now < was/10, "it went from %v to %v", was, now)
		})
	}
}
