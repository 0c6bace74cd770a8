//go:build room && machines

package machines

import (
	"fmt"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

// awaitInSync waits until a guest of m has a replica that is in sync, and compares the copies.
func (g *probeGuest) awaitInSync(m *machine) {
	g.t.Helper()
	m.until("the replica to be in sync", fmt.Sprintf("sauh replication run %d-0", g.id))
	m.run(fmt.Sprintf("sauh replication verify %d-0", g.id))
}

// The guests' node and that of their replicas lose power together, and only the latter returns. So the guests continue
// with what the replicas had flushed.
func synchronousReplicasSurviveAPowerLoss(t *testing.T, release string) {
	s := startWithZFSAndLVM(t, release, 2)
	n1, n2 := s.nodes[0], s.nodes[1]
	for _, m := range s.nodes[:2] {
		m.run("sauh disk zfs create tank /dev/vdb --add-storage; sauh disk lvmthin create thin /dev/vdc --add-storage")
	}
	const unused = "--set agent=1 --set virtio1=%s:0.0625,discard=on,serial=unused"
	guests := []*probeGuest{
		n1.createGuest(100, "tank", fmt.Sprintf(unused, "tank")+" --set tpmstate0=tank:1,version=v2.0"),
		n1.createGuest(101, "thin", fmt.Sprintf(unused, "thin")),
		n1.createGuest(102, "local", ""),
	}
	for _, g := range guests {
		g.awaitWrites()
		if g.id != 102 {
			n1.run("dd if=/dev/urandom bs=1M count=16 conv=fsync status=none of=" + device(g.id, "virtio1"))
		}
		n1.run(fmt.Sprintf("sauh replication add %d --to n2 --mode sync", g.id))
	}
	n1.run("sauh vm shutdown 100 --timeout 5m; sauh vm start 100") // for its TPM
	for _, g := range guests {
		g.awaitInSync(n1)
		g.awaitWrites()
	}
	guests[0].trimFrees(n1, n2, "zpool sync; zfs get -Hpo value referenced tank/")
	guests[1].trimFrees(n1, n2, "lvs --noheadings -o data_percent thin/")
	for _, g := range guests {
		g.protect(n1)
		g.awaitInSync(n1)
	}

	guests[0].awaitWrites()
	each(s.nodes[:2], (*machine).kill)
	n2.boot()
	for _, g := range guests {
		g.recoveredOn(s.nodes[1:2])
		g.awaitWrites()
	}
	n1.boot()
	s.awaitCluster()
	for _, g := range guests {
		g.awaitInSync(n2)
	}
	for _, g := range guests[:2] {
		n2.run(fmt.Sprintf("sauh ha remove vm:%[1]d; sauh vm migrate %[1]d --online --to n1", g.id))
		g.awaitInSync(n1)
	}
	guests[0].verify(3)
	guests[1].verify(2)
	guests[2].verify(2)
}

// trimFrees checks that a trim shrinks both copies of virtio1. usage, followed by its name, prints the size of one.
func (g *probeGuest) trimFrees(primary, replica *machine, usage string) {
	g.t.Helper()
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
			return is(now < was/10, "it went from %v to %v", was, now)
		})
	}
}
