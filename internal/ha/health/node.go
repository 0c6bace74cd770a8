package health

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"slices"
	"sync"
	"time"

	core "sauh.dev/sauh/internal/core/health"

	"sauh.dev/sauh/internal/host/wait"
)

// Prober checks whether a storage responds.
type Prober interface {
	// Probe returns nil if the storage is healthy, and core/health.ErrNotProbed if the probe was inconclusive. It may
	// block indefinitely, but must return soon after ctx is done.
	Probe(ctx context.Context) error
	// Close releases the prober's resources. It is called after the last Probe has returned.
	io.Closer
}

// Target is a storage to probe.
type Target struct {
	Name string
	// Command is the probe's command line; see [Serve]. Changing it restarts the monitoring of the target.
	Command []string
	// Lost is set if the storage is recorded as lost. It then counts as lost until probes prove that it is back.
	Lost bool
}

// Finding names a lost storage or network. Reason is a sentence fragment.
type Finding struct{ Name, Reason string }

// State is a node's health. The zero value is healthy.
type State struct {
	Storages []Finding // lost storages, sorted by name
	Networks []Finding // bridges without an uplink, sorted by name
}

// Config configures a Node.
type Config struct {
	Params core.Params
	// Open creates a target's prober. In production it calls [NewChild] with a lock file named after the target.
	Open func(Target) Prober
	// ReadBridges returns the state of bridges. In production it is [Bridges].
	ReadBridges func(names []string) (map[string]core.Bridge, error)
	// Changed is called when a storage or network is lost or back, but not when only a reason changes. It is never
	// called concurrently, and must not wait for the Node.
	Changed func(State)
	Log     *slog.Logger
}

// Node monitors one node. Create it with [New] and call Run. Its methods are safe for concurrent use.
type Node struct {
	c    Config
	wake chan struct{}

	mu       sync.Mutex
	storages map[string]*storage
	links    map[string]*core.Link
	state    State
}

// storage is a target with its probe state.
type storage struct {
	target  Target
	tracker *core.Storage // guarded by Node.mu
	trigger chan struct{} // requests an early probe
	// ring buffer of the durations of successful probes; guarded by Node.mu
	latencies          [latencySamples]time.Duration
	probes             int
	lastSuccessStart   time.Time // the start of the last successful probe
	lastCompletedStart time.Time // the start of the last probe that has completed
	lastFailed         bool      // the last completed probe failed
	started            bool
	cancel             context.CancelFunc
	previousDone       <-chan struct{} // closed when the previous command's probes have stopped; nil if there were none
	done               chan struct{}   // closed when these probes have stopped
}

// latencySamples is the number of probes over which the median latency is taken.
const latencySamples = 9

// New returns a Node without any targets.
func New(c Config) *Node {
	return &Node{c: c, wake: make(chan struct{}, 1), storages: map[string]*storage{}, links: map[string]*core.Link{}}
}

// Set replaces the monitored storages and bridges. Those that are no longer listed count as healthy. It is idempotent.
func (n *Node) Set(targets []Target, bridges []string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	changed := false
	keep := map[string]bool{}
	for _, t := range targets {
		keep[t.Name] = true
		old := n.storages[t.Name]
		if old != nil && slices.Equal(old.target.Command, t.Command) {
			continue
		}
		tracker := core.NewStorage(n.c.Params)
		if t.Lost {
			tracker = core.LostStorage(n.c.Params)
		}
		next := &storage{target: t, tracker: tracker, trigger: make(chan struct{}, 1), done: make(chan struct{})}
		if old != nil && old.started {
			next.previousDone = old.done
			old.stop()
		}
		n.storages[t.Name], changed = next, true
	}
	for name, s := range n.storages {
		if !keep[name] {
			delete(n.storages, name)
			s.stop()
			changed = true
		}
	}
	links := map[string]*core.Link{}
	for _, b := range bridges {
		if links[b] = n.links[b]; links[b] == nil {
			links[b], changed = core.NewLink(n.c.Params), true
		}
	}
	if !changed && len(links) == len(n.links) {
		return
	}
	n.links = links
	n.wakeUp()
}

// stop cancels the probes if they were started. Node.mu must be held.
func (s *storage) stop() {
	if s.cancel != nil {
		s.cancel()
	}
}

func (n *Node) wakeUp() {
	select {
	case n.wake <- struct{}{}:
	default:
	}
}

// GuestError counts a guest's I/O error against its storage and triggers a probe. Out-of-space errors must not be
// reported.
func (n *Node) GuestError(name, guest, reason string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	s := n.storages[name]
	if s == nil {
		return
	}
	s.tracker.GuestError(guest, reason)
	s.probeSoon()
	n.wakeUp()
}

// State returns the latest state.
func (n *Node) State() State {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.state
}

// Unconfirmed returns the sorted names of the storages that are not known to be healthy: those that are lost, whose
// last probe failed or hangs, or that have not responded yet. It reflects a [Node.Set] immediately.
func (n *Node) Unconfirmed() []string { return n.filter((*core.Storage).Unconfirmed) }

// Recovering returns the sorted names of the storages that still count as lost although they show no more failures.
// Package core/health calls them returning.
func (n *Node) Recovering() []string { return n.filter((*core.Storage).Returning) }

// filter returns the sorted names of the storages that satisfy match.
func (n *Node) filter(match func(*core.Storage) bool) []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	var out []string
	for name, s := range n.storages {
		if match(s.tracker) {
			out = append(out, name)
		}
	}
	slices.Sort(out)
	return out
}

// Confirm triggers a probe of all storages. It returns the start time of each storage's last successful probe.
func (n *Node) Confirm() map[string]time.Time {
	n.mu.Lock()
	defer n.mu.Unlock()
	out := map[string]time.Time{}
	for name, s := range n.storages {
		out[name] = s.lastSuccessStart
		s.probeSoon()
	}
	return out
}

// Unresponsive probes the named storages now, and returns those that have not responded when ctx ends. A storage that
// is not monitored counts as responding. So does one that responds with an error but has never passed a probe, such as
// a read-only share.
func (n *Node) Unresponsive(ctx context.Context, names []string) []string {
	const interval = 20 * time.Millisecond
	since, names := time.Now(), slices.Clone(names)
	for first := true; ; first = false {
		n.mu.Lock()
		names = slices.DeleteFunc(names, func(name string) bool {
			s := n.storages[name]
			if s != nil && first {
				s.probeSoon()
			}
			return s == nil || !s.lastCompletedStart.Before(since) && (!s.lastFailed || s.lastSuccessStart.IsZero())
		})
		n.mu.Unlock()
		if len(names) == 0 || ctx.Err() != nil {
			return names
		}
		wait.Sleep(ctx, interval)
	}
}

func (s *storage) probeSoon() {
	select {
	case s.trigger <- struct{}{}:
	default:
	}
}

// MedianLatency returns each storage's median time to write a block durably and read it back. Storages with too few
// probes are omitted.
func (n *Node) MedianLatency() map[string]time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	out := map[string]time.Duration{}
	for name, s := range n.storages {
		if s.probes >= latencySamples {
			sorted := slices.Sorted(slices.Values(s.latencies[:]))
			out[name] = sorted[latencySamples/2]
		}
	}
	return out
}

// Run monitors the node until ctx is done. It leaves nothing running except children that are blocked on their storage.
// It must be called only once.
func (n *Node) Run(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	tick := time.NewTicker(n.c.Params.Tick)
	defer tick.Stop()
	for {
		n.startProbes(ctx, &wg)
		n.evaluate()
		select {
		case <-tick.C:
		case <-n.wake:
		case <-ctx.Done():
			return
		}
	}
}

// startProbes starts a probe loop for each storage that has none.
func (n *Node) startProbes(ctx context.Context, wg *sync.WaitGroup) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, s := range n.storages {
		if s.started {
			continue
		}
		probeCtx, cancel := context.WithCancel(ctx)
		s.started, s.cancel = true, cancel
		wg.Go(func() {
			defer cancel()
			n.probe(probeCtx, s)
		})
	}
}

// probe probes one storage until ctx is done.
func (n *Node) probe(ctx context.Context, s *storage) {
	defer close(s.done)
	if s.previousDone != nil {
		<-s.previousDone
	}
	prober := n.c.Open(s.target)
	defer n.closeProber(s.target, prober)
	for ctx.Err() == nil {
		n.update(s.tracker.BeginProbe)
		began := time.Now()
		err := prober.Probe(ctx)
		if ctx.Err() != nil {
			return
		}
		if errors.Is(err, core.ErrNotProbed) {
			n.c.Log.Warn("cannot probe storage", "storage", s.target.Name, "err", err)
			n.update(func() { s.tracker.NotProbed(); s.lastCompletedStart, s.lastFailed = began, false })
			wait.Sleep(ctx, n.c.Params.ProbeEvery)
			continue
		}
		took := time.Since(began)
		failure := ""
		if err != nil {
			failure = err.Error()
			n.c.Log.Warn("storage probe failed", "storage", s.target.Name, "err", err)
		}
		n.update(func() {
			s.tracker.EndProbe(failure)
			s.lastCompletedStart, s.lastFailed = began, err != nil
			if err == nil {
				s.latencies[s.probes%latencySamples] = took
				s.probes++
				s.lastSuccessStart = began
			}
		})
		// A guest's error triggers the next probe early, but probes stay a tick apart, so that one glitch counts as one
		// failure.
		wait.Sleep(ctx, n.c.Params.Tick)
		wait.SleepOrWake(ctx, n.c.Params.ProbeEvery-n.c.Params.Tick, s.trigger)
	}
}

// closeProber closes a prober that is no longer needed. A hung one is abandoned; its lock prevents a second one from
// starting.
func (n *Node) closeProber(t Target, p Prober) {
	if err := p.Close(); err != nil {
		n.c.Log.Warn("cannot stop storage probe", "storage", t.Name, "err", err)
	}
}

// update runs change under the lock and wakes Run to evaluate the result.
func (n *Node) update(change func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	change()
	n.wakeUp()
}

// evaluate updates the state and reports a change. Only Run calls it.
func (n *Node) evaluate() {
	n.mu.Lock()
	var bridges []string
	for name := range n.links {
		bridges = append(bridges, name)
	}
	n.mu.Unlock()
	seen, err := n.c.ReadBridges(bridges)
	if err != nil {
		n.c.Log.Warn("cannot read the link state of the guest networks", "err", err) // the networks keep their state
	}
	now := time.Now()
	n.mu.Lock()
	next := State{}
	for name, s := range n.storages {
		if v := s.tracker.Evaluate(now); v.Lost {
			next.Storages = append(next.Storages, Finding{name, v.Reason})
		}
	}
	for name, l := range n.links {
		b, ok := seen[name]
		if !ok {
			if i := slices.IndexFunc(n.state.Networks, func(f Finding) bool { return f.Name == name }); i >= 0 {
				next.Networks = append(next.Networks, n.state.Networks[i])
			}
			continue
		}
		if v := l.Evaluate(now, b); v.Lost {
			next.Networks = append(next.Networks, Finding{name, v.Reason})
		}
	}
	sortFindings(next.Storages)
	sortFindings(next.Networks)
	changed := !slices.EqualFunc(next.Storages, n.state.Storages, sameName) ||
		!slices.EqualFunc(next.Networks, n.state.Networks, sameName)
	n.state = next
	n.mu.Unlock()
	if changed {
		n.c.Changed(next)
	}
}

func sameName(a, b Finding) bool { return a.Name == b.Name }

func sortFindings(all []Finding) {
	slices.SortFunc(all, func(a, b Finding) int { return cmp.Compare(a.Name, b.Name) })
}
