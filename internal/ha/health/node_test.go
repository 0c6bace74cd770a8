package health

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	core "sauh.dev/sauh/internal/core/health"
)

// world holds the storages and bridges of a test.
type world struct {
	mu          sync.Mutex
	result      map[string]error
	hangs       map[string]bool
	bridges     map[string]core.Bridge
	bridgesErr  error
	probing     map[string]int
	probes      map[string]int
	most        int
	states      []State
	bridgeReads int
}

func newWorld() *world {
	return &world{
		result: map[string]error{}, hangs: map[string]bool{}, bridges: map[string]core.Bridge{},
		probing: map[string]int{}, probes: map[string]int{},
	}
}

func (w *world) do(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f()
}

type fakeProber struct {
	w    *world
	name string
}

func (p fakeProber) Close() error { return nil }

func (p fakeProber) Probe(ctx context.Context) error {
	w := p.w
	w.do(func() {
		w.probes[p.name]++
		w.probing[p.name]++
		w.most = max(w.most, w.probing[p.name])
	})
	defer w.do(func() { w.probing[p.name]-- })
	for {
		var err error
		hangs := false
		w.do(func() { hangs, err = w.hangs[p.name], w.result[p.name] })
		if !hangs {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// runNode runs a Node on simulated time.
func runNode(t *testing.T, f func(w *world, n *Node)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld()
		n := New(Config{
			Params: core.DefaultParams(),
			Open:   func(target Target) Prober { return fakeProber{w, target.Name} },
			ReadBridges: func([]string) (map[string]core.Bridge, error) {
				w.mu.Lock()
				defer w.mu.Unlock()
				w.bridgeReads++
				seen := map[string]core.Bridge{}
				maps.Copy(seen, w.bridges)
				if w.bridgesErr != nil {
					return nil, w.bridgesErr
				}
				return seen, nil
			},
			Changed: func(s State) { w.do(func() { w.states = append(w.states, s) }) },
			Log:     slog.New(slog.DiscardHandler),
		})
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() { defer close(done); n.Run(ctx) }()
		f(w, n)
		cancel()
		<-done
		if w.most > 1 {
			t.Errorf("%d probes of one storage at once", w.most)
		}
	})
}

func wantState(t *testing.T, n *Node, want State) {
	t.Helper()
	if diff := cmp.Diff(want, n.State()); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestHungStorageIsLostInTimeAndRecovers(t *testing.T) {
	runNode(t, func(w *world, n *Node) {
		n.Set([]Target{{Name: "nas"}, {Name: "ceph"}}, nil)
		time.Sleep(time.Minute + time.Second) // between two probes
		wantState(t, n, State{})
		w.do(func() { w.hangs["nas"] = true })
		time.Sleep(16 * time.Second)
		lost := State{Storages: []Finding{{"nas", "no response for 12s"}}}
		wantState(t, n, lost)
		time.Sleep(time.Hour)
		w.do(func() { w.hangs["nas"] = false })
		time.Sleep(20 * time.Second)
		wantState(t, n, lost)
		time.Sleep(15 * time.Second)
		wantState(t, n, State{})
		if diff := cmp.Diff([]State{lost, {}}, w.states); diff != "" {
			t.Error(diff)
		}
	})
}

func TestConfirmReportsOnlyProbesThatSucceeded(t *testing.T) {
	runNode(t, func(w *world, n *Node) {
		n.Set([]Target{{Name: "nas"}, {Name: "ceph"}}, nil)
		time.Sleep(time.Minute + time.Second/2)
		w.do(func() { w.hangs["nas"] = true })
		broken := time.Now()
		n.Confirm()
		time.Sleep(time.Second)
		if got := n.Confirm(); got["ceph"].Before(broken) || !got["nas"].Before(broken) {
			t.Errorf("nas hung at %v; got %v", broken, got)
		}
	})
}

func TestMedianLatencyNeedsEnoughProbes(t *testing.T) {
	runNode(t, func(w *world, n *Node) {
		n.Set([]Target{{Name: "nas"}}, nil)
		time.Sleep(time.Second)
		if got := n.MedianLatency(); len(got) > 0 {
			t.Errorf("after a second: %v", got)
		}
		time.Sleep(time.Minute)
		w.do(func() { w.hangs["nas"] = true }) // one slow probe barely affects the median
		time.Sleep(6 * time.Second)
		w.do(func() { w.hangs["nas"] = false })
		time.Sleep(time.Minute)
		if got := n.MedianLatency(); len(got) != 1 || got["nas"] > time.Millisecond {
			t.Errorf("after two minutes: %v", got)
		}
	})
}

func TestFailingStorageIsLost(t *testing.T) {
	runNode(t, func(w *world, n *Node) {
		n.Set([]Target{{Name: "nas"}}, nil)
		time.Sleep(time.Minute + time.Second) // between two probes
		w.do(func() { w.result["nas"] = errors.New("input/output error") })
		time.Sleep(16 * time.Second)
		// Depending on when they began, there were four or five probes.
		st := n.State()
		if len(st.Storages) != 1 || st.Storages[0].Name != "nas" ||
			strings.TrimLeft(st.Storages[0].Reason, "45") != " consecutive probes failed: input/output error" {
			t.Error(st)
		}
	})
}

func TestInconclusiveProbeLeavesStorageUnconfirmed(t *testing.T) {
	runNode(t, func(w *world, n *Node) {
		w.result["nas"] = fmt.Errorf("%w: no memory", core.ErrNotProbed)
		n.Set([]Target{{Name: "nas"}}, nil)
		time.Sleep(time.Minute)
		wantState(t, n, State{})
		if got := n.Unconfirmed(); !slices.Equal(got, []string{"nas"}) || w.probes["nas"] < 15 {
			t.Errorf("doubts %v after %d probes", got, w.probes["nas"])
		}
		w.do(func() { w.result["nas"] = nil })
		time.Sleep(4 * time.Second)
		if got := n.Unconfirmed(); len(got) > 0 {
			t.Errorf("the storage responds but is still in doubt: %v", got)
		}
	})
}

func TestGuestErrorTriggersProbe(t *testing.T) {
	runNode(t, func(w *world, n *Node) {
		n.Set([]Target{{Name: "nas"}}, nil)
		time.Sleep(time.Minute + 1500*time.Millisecond)
		before := 0
		w.do(func() { before = w.probes["nas"] })
		n.GuestError("nas", "100", "Input/output error")
		n.GuestError("nas", "101", "Input/output error")
		n.GuestError("unknown", "102", "Input/output error")
		time.Sleep(time.Millisecond)
		w.do(func() {
			if got := w.probes["nas"] - before; got != 1 {
				t.Errorf("%d more probes", got)
			}
		})
	})
}

func TestSetIsIdempotentAndDropsUnlistedTargets(t *testing.T) {
	runNode(t, func(w *world, n *Node) {
		for range 2 {
			n.Set([]Target{{Name: "a"}, {Name: "b", Command: []string{"x"}}}, nil)
			time.Sleep(time.Second)
		}
		w.do(func() {
			if diff := cmp.Diff(map[string]int{"a": 1, "b": 1}, w.probes); diff != "" {
				t.Error(diff)
			}
			w.hangs["a"], w.hangs["b"] = true, true
		})
		time.Sleep(time.Minute + time.Second) // between two probes
		if len(n.State().Storages) != 2 {
			t.Errorf("%+v", n.State())
		}
		n.Set([]Target{{Name: "b", Command: []string{"y"}}}, nil) // b is restarted
		time.Sleep(time.Second)
		wantState(t, n, State{})
		w.do(func() {
			if w.probing["a"] != 0 || w.probing["b"] != 1 {
				t.Errorf("%v", w.probing)
			}
		})
		n.Set(nil, nil)
	})
}

func TestUnchangedSetDoesNotWakeRun(t *testing.T) {
	runNode(t, func(w *world, n *Node) {
		time.Sleep(time.Second / 2)
		for range 10 {
			n.Set(nil, []string{"vmbr0"})
			time.Sleep(time.Second)
		}
		w.do(func() {
			if w.bridgeReads > 12 { // each second, at the beginning and for the first Set
				t.Errorf("%d link checks in 10 s", w.bridgeReads)
			}
		})
	})
}

func TestStorageRecordedAsLostStartsAsLost(t *testing.T) {
	runNode(t, func(w *world, n *Node) {
		n.Set([]Target{{Name: "nas", Lost: true}}, nil)
		for range 10 {
			time.Sleep(2 * time.Second)
			n.Set([]Target{{Name: "nas", Lost: true}}, nil)
		}
		if s := n.State().Storages; len(s) != 1 || s[0].Name != "nas" {
			t.Errorf("%+v", s)
		}
		time.Sleep(12 * time.Second)
		wantState(t, n, State{})
	})
}

func TestLinkLossIsReported(t *testing.T) {
	runNode(t, func(w *world, n *Node) {
		setCarrier := func(yes bool) {
			w.do(func() {
				w.bridges["vmbr0"] = core.Bridge{
					Exists: true, Up: true, NICs: []core.NIC{{Name: "eth0", Forwarding: yes, State: "down"}},
				}
			})
		}
		setCarrier(true)
		n.Set(nil, []string{"vmbr0"})
		time.Sleep(time.Minute + time.Second) // between two probes
		setCarrier(false)
		time.Sleep(5 * time.Second)
		down := State{Networks: []Finding{{"vmbr0", "no NIC has a link: eth0 is down"}}}
		wantState(t, n, down)
		w.do(func() { w.bridgesErr = errors.New("no memory") })
		setCarrier(true)
		time.Sleep(time.Minute + time.Second) // between two probes
		wantState(t, n, down)                 // nothing is known, so nothing changes
		w.do(func() { w.bridgesErr = nil })
		time.Sleep(12 * time.Second)
		wantState(t, n, State{})
		var reported []State
		w.do(func() { reported = slices.Clone(w.states) })
		if diff := cmp.Diff([]State{down, {}}, reported); diff != "" {
			t.Error(diff)
		}
	})
}
