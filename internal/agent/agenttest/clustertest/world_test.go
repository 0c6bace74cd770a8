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
	debug.SetGCPercent(400) // the heap is small, and HA's views are all garbage
	agenttest.Main(m)
}

const (
	guestsPerCluster = 30
	// rareBridge is on the victim, and by chance on other nodes.
	rareBridge = "vmbr1"
)

// world is a cluster with generated guests, most of them on one node.
type world struct {
	*clustertest.Cluster
	rand   *rand.Rand
	seed   uint64
	victim *clustertest.Node
	guests []*guest
	// tight means that the nodes have too little memory for all guests.
	tight bool
	tally *tally
}

// worlds describes the worlds of a test.
type worlds struct {
	count int
	// managed is the percentage of guests for which HA is enabled.
	managed int
	// tight gives every third world too little memory.
	tight bool
}

// forEach calls test with each of the worlds, in parallel.
func (ws worlds) forEach(t *testing.T, test func(*world)) {
	seed, events := testutil.Seed(t), &tally{tried: map[string]int{}, accepted: map[string]int{}}
	t.Cleanup(func() { events.check(t) })
	for i := range ws.count {
		t.Run(fmt.Sprint("cluster", i), func(t *testing.T) {
			t.Parallel()
			w := &world{seed: seed, tight: ws.tight && i%3 == 2, tally: events}
			w.rand = rand.New(rand.NewPCG(seed, uint64(i*100+ws.managed)))
			machines := make([]clustertest.Machine, 3+2*(i%2))
			victim := w.rand.IntN(len(machines))
			for j := range machines {
				machines[j] = clustertest.Machine{MemoryMiB: 128 << 10, Bridges: []string{"vmbr0"}}
				if j == victim || w.rand.IntN(3) == 0 {
					machines[j].Bridges = append(machines[j].Bridges, rareBridge)
				}
				if j != victim && w.tight {
					machines[j].MemoryMiB = 2048 + w.rand.Int64N(int64(12<<10/len(machines)))
				}
			}
			clustertest.Run(t, machines, func(c *clustertest.Cluster) {
				w.Cluster, w.victim = c, c.Nodes[victim]
				w.populate(ws.managed)
				test(w)
				for _, g := range w.guests {
					if wrong := c.Violations(g.id); len(wrong) > 0 {
						w.fail(g, "ran twice: %v", wrong)
					}
				}
			})
		})
	}
}

func (w *world) populate(managed int) {
	for i := range guestsPerCluster {
		g := &guest{
			c: w.Cluster, id: model.VMID(1000 + i), rand: rand.New(rand.NewPCG(w.rand.Uint64(), 0)), atRisk: w.tight,
		}
		g.kind = pick(g.rand, model.VM, model.VM, model.CT)
		g.layout = pick(g.rand, onShared, onShared, onShared, onShared, onLocal, onLocal, synchronous, synchronous,
			scheduled)
		if g.layout == scheduled && !g.isVM() { // that needs ZFS
			g.layout = synchronous
		}
		home := w.victim
		if g.rand.IntN(6) == 0 {
			home = pick(g.rand, w.Nodes...)
		}
		g.create(home, pick(g.rand, 128, 256, 512, 1024), pick(g.rand, storage.Raw, storage.Raw, storage.QCOW2))
		w.guests = append(w.guests, g)
		if g.layout == onLocal && g.rand.IntN(4) > 0 {
			w.runEvent(g, diskEvents[0])
		}
		w.runEvents(g, stopped, g.rand.IntN(4))
		if err := g.start(); err != nil && !g.atRisk {
			w.fail(g, "does not start")
		}
		if g.replicated() && g.replicate(g.otherNode().Name) != nil {
			g.layout = onLocal
		}
	}
	w.Wait(2 * time.Second) // for the first syncs
	for _, g := range w.guests {
		if g.atRisk = g.atRisk || g.layout == onLocal; g.rand.IntN(100) < managed {
			_ = g.enableHA() // it may be refused
		}
	}
	w.addResourceRules()
	for _, g := range w.guests {
		w.runEvents(g, running, g.rand.IntN(3))
	}
	for _, g := range w.guests {
		outdated := g.replicated() && g.runsOn() == "" // replicas on a directory are updated only while the guest runs
		g.atRisk = g.atRisk || outdated || !g.managed && g.hasLocalDisk()
	}
	w.Wait(maxLoss + 10*time.Second) // rules take effect, and stalled replicas become too old
}

// addResourceRules keeps two guests together, and two others apart.
func (w *world) addResourceRules() {
	// The recovery places each of a pair without regard to the nodes that the other can use, and corrects that later.
	unfit := func(g *guest) bool { return !g.managed || g.has("net1") }
	all := slices.DeleteFunc(slices.Clone(w.guests), unfit)
	w.rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	for _, affinity := range []string{"positive", "negative"} {
		if len(all) < 2 {
			return
		}
		a, b := all[0], all[1]
		all = all[2:]
		err := a.addRule("resource-affinity", "affinity", affinity, "resources", a.sid()+","+b.sid())
		w.tally.add(affinity+" affinity", b.record(err, "gets a rule of %s affinity with %s", affinity, a.sid()))
		a.atRisk, b.atRisk = true, true
	}
}

// runEvents applies n different events of a phase to a guest.
func (w *world) runEvents(g *guest, p phase, n int) {
	events := slices.DeleteFunc(slices.Concat(diskEvents[1:], fileEvents, otherEvents), func(e event) bool {
		return e.phase != p
	})
	for _, i := range g.rand.Perm(len(events)) {
		if e := events[i]; n > 0 && (e.fits == nil || e.fits(g)) {
			w.runEvent(g, e)
			n--
		}
	}
}

func (w *world) runEvent(g *guest, e event) { w.tally.add(e.name, e.do(g)) }

// on returns the guests that a node owns.
func (w *world) on(n *clustertest.Node) []*guest {
	return slices.DeleteFunc(slices.Clone(w.guests), func(g *guest) bool { return g.node() != n })
}

// fail reports a wrong outcome, with all that is needed to understand and repeat it.
func (w *world) fail(g *guest, format string, args ...any) {
	w.T.Helper()
	w.T.Errorf("%s %s\nrepeat with: SAUH_TEST_SEED=%d go test -run '%s$'\n%s",
		g.sid(), fmt.Sprintf(format, args...), w.seed, w.T.Name(), g.describe())
}

// tally counts what has happened in all worlds of a test.
type tally struct {
	mu              sync.Mutex
	tried, accepted map[string]int
}

func (t *tally) add(name string, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.tried[name]++; err == nil {
		t.accepted[name]++
	}
}

// check fails the test if a kind of history is always refused, because it would then be missing unnoticed.
func (t *tally) check(test *testing.T) {
	for _, name := range slices.Sorted(maps.Keys(t.tried)) {
		test.Logf("%4d of %4d: %s", t.accepted[name], t.tried[name], name)
		if t.tried[name] >= 15 && t.accepted[name] == 0 {
			test.Errorf("%q was refused in all %d attempts", name, t.tried[name])
		}
	}
}
