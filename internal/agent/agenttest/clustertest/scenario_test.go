package clustertest_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/agenttest/clustertest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(400) // the heap is small, and HA allocates many short-lived views of the cluster
	agenttest.Main(m)
}

const (
	guestsPerCluster = 30
	// rareBridge exists on the victim, the node that is going to fail, and by chance on other nodes.
	rareBridge = "vmbr1"
)

// scenario is a cluster with randomly generated guests. Most of them are on the victim, the node that the test fails or
// drains.
type scenario struct {
	*clustertest.Cluster
	rand   *rand.Rand
	seed   uint64
	victim *clustertest.Node
	guests []*guest
	// lowMemory means that the nodes have too little memory for all guests.
	lowMemory bool
	counts    *eventCounts
}

// scenarios describes the scenarios of a test.
type scenarios struct {
	count int
	// managed is the percentage of guests for which HA is enabled.
	managed int
	// lowMemory gives every third scenario too little memory.
	lowMemory bool
}

// forEach calls test with each of the scenarios, in parallel.
func (ss scenarios) forEach(t *testing.T, test func(*scenario)) {
	seed, events := testutil.Seed(t), &eventCounts{tried: map[string]int{}, accepted: map[string]int{}}
	t.Cleanup(func() { events.check(t) })
	for i := range ss.count {
		t.Run(fmt.Sprint("cluster", i), func(t *testing.T) {
			t.Parallel()
			sc := &scenario{seed: seed, lowMemory: ss.lowMemory && i%3 == 2, counts: events}
			sc.rand = rand.New(rand.NewPCG(seed, uint64(i*100+ss.managed)))
			machines := make([]clustertest.Machine, 3+2*(i%2))
			victim := sc.rand.IntN(len(machines))
			for j := range machines {
				machines[j] = clustertest.Machine{MemoryMiB: 128 << 10, Bridges: []string{"vmbr0"}}
				if j == victim || sc.rand.IntN(3) == 0 {
					machines[j].Bridges = append(machines[j].Bridges, rareBridge)
				}
				if j != victim && sc.lowMemory {
					machines[j].MemoryMiB = 2048 + sc.rand.Int64N(int64(12<<10/len(machines)))
				}
			}
			clustertest.Run(t, machines, func(c *clustertest.Cluster) {
				sc.Cluster, sc.victim = c, c.Nodes[victim]
				sc.populate(ss.managed)
				test(sc)
				for _, g := range sc.guests {
					if wrong := c.Violations(g.id); len(wrong) > 0 {
						sc.fail(g, "ran twice: %v", wrong)
					}
				}
			})
		})
	}
}

func (sc *scenario) populate(managed int) {
	for i := range guestsPerCluster {
		g := &guest{
			c: sc.Cluster, id: model.VMID(1000 + i), rand: rand.New(rand.NewPCG(sc.rand.Uint64(), 0)),
			atRisk: sc.lowMemory,
		}
		g.kind = pick(g.rand, model.VM, model.VM, model.CT)
		g.layout = pick(g.rand, onShared, onShared, onShared, onShared, onLocal, onLocal, synchronous, synchronous,
			scheduled)
		if g.layout == scheduled && !g.isVM() { // that needs ZFS
			g.layout = synchronous
		}
		home := sc.victim
		if g.rand.IntN(6) == 0 {
			home = pick(g.rand, sc.Nodes...)
		}
		g.create(home, pick(g.rand, 128, 256, 512, 1024), pick(g.rand, storage.Raw, storage.Raw, storage.QCOW2))
		sc.guests = append(sc.guests, g)
		if g.layout == onLocal && g.rand.IntN(4) > 0 {
			sc.runEvent(g, diskEvents[0])
		}
		sc.runEvents(g, beforeStart, g.rand.IntN(4))
		if err := g.start(); err != nil && !g.atRisk {
			sc.fail(g, "does not start")
		}
		if g.replicated() && g.replicate(g.otherNode().Name) != nil {
			g.layout = onLocal
		}
	}
	sc.Wait(2 * time.Second) // for the first syncs
	for _, g := range sc.guests {
		if g.atRisk = g.atRisk || g.layout == onLocal; g.rand.IntN(100) < managed {
			_ = g.enableHA() // it may be refused
		}
	}
	sc.addResourceRules()
	for _, g := range sc.guests {
		sc.runEvents(g, afterStart, g.rand.IntN(3))
	}
	for _, g := range sc.guests {
		outdated := g.replicated() && g.runsOn() == "" // replicas on a directory are updated only while the guest runs
		g.atRisk = g.atRisk || outdated || !g.managed && g.hasLocalDisk()
	}
	sc.Wait(maxLoss + 10*time.Second) // rules take effect, and stalled replicas become too old
}

// addResourceRules keeps two guests together, and two others apart.
func (sc *scenario) addResourceRules() {
	// A recovery places each guest of a pair without regard to the nodes that the other can use, and corrects that
	// later.
	unfit := func(g *guest) bool { return !g.managed || g.has("net1") }
	all := slices.DeleteFunc(slices.Clone(sc.guests), unfit)
	sc.rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	for _, affinity := range []string{"positive", "negative"} {
		if len(all) < 2 {
			return
		}
		a, b := all[0], all[1]
		all = all[2:]
		err := a.addRule("resource-affinity", "affinity", affinity, "resources", a.sid()+","+b.sid())
		sc.counts.add(affinity+" affinity", b.record(err, "gets a rule of %s affinity with %s", affinity, a.sid()))
		a.atRisk, b.atRisk = true, true
	}
}

// runEvents applies n different events of a phase to a guest.
func (sc *scenario) runEvents(g *guest, p phase, n int) {
	events := slices.DeleteFunc(slices.Concat(diskEvents[1:], fileEvents, otherEvents), func(e event) bool {
		return e.phase != p
	})
	for _, i := range g.rand.Perm(len(events)) {
		if e := events[i]; n > 0 && (e.appliesTo == nil || e.appliesTo(g)) {
			sc.runEvent(g, e)
			n--
		}
	}
}

func (sc *scenario) runEvent(g *guest, e event) { sc.counts.add(e.name, e.do(g)) }

// guestsOn returns the guests that a node owns.
func (sc *scenario) guestsOn(n *clustertest.Node) []*guest {
	return slices.DeleteFunc(slices.Clone(sc.guests), func(g *guest) bool { return g.node() != n })
}

// fail reports a wrong outcome, with all that is needed to understand and repeat it.
func (sc *scenario) fail(g *guest, format string, args ...any) {
	sc.T.Helper()
	sc.T.Errorf("%s %s\nrepeat with: SAUH_TEST_SEED=%d go test -run '%s$'\n%s",
		g.sid(), fmt.Sprintf(format, args...), sc.seed, sc.T.Name(), g.describe())
}

// eventCounts counts the events that were tried and accepted in all scenarios of a test.
type eventCounts struct {
	mu              sync.Mutex
	tried, accepted map[string]int
}

func (t *eventCounts) add(name string, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.tried[name]++; err == nil {
		t.accepted[name]++
	}
}

// check fails the test if a kind of event is always refused, because the loss of coverage would go unnoticed.
func (t *eventCounts) check(test *testing.T) {
	for _, name := range slices.Sorted(maps.Keys(t.tried)) {
		test.Logf("%4d of %4d: %s", t.accepted[name], t.tried[name], name)
		if t.tried[name] >= 15 && t.accepted[name] == 0 {
			test.Errorf("%q was refused in all %d attempts", name, t.tried[name])
		}
	}
}
