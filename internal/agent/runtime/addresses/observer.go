package addresses

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/core/model"
)

const (
	// reportLifetime is how often a guest agent is queried while clients poll. emptyLifetime applies instead while the
	// guest has no address, which is usual during its boot.
	reportLifetime, emptyLifetime = 30 * time.Second, 10 * time.Second
	// agentTimeout is short because other requests to the same guest agent wait meanwhile.
	agentTimeout = 2 * time.Second
	// parallelQueries bounds the load on a node with hundreds of guests.
	parallelQueries = 16
	// refreshWait is how long a request waits for the refresh that it triggers. It is well below nodeTimeout.
	refreshWait = 400 * time.Millisecond
)

// Observed are the addresses that a node sees of one of its running guests.
type Observed struct {
	Agent    []string `json:"agent,omitempty"`
	Neighbor []string `json:"neighbor,omitempty"`
}

// Running is a running guest of this node.
type Running struct {
	state.Guest
	// PID distinguishes one run of the guest from the next.
	PID int
	// Query lists the guest's addresses; see [guest.Addresser]. It may be nil.
	Query func(context.Context) ([]guest.Address, error)
}

// ObserverDeps are the dependencies of [Observer].
type ObserverDeps struct {
	Running func() []Running
	// Neighbors returns IP addresses by MAC address in upper case.
	Neighbors func() (map[string][]string, error)
}

// Observer finds the addresses of this node's guests.
type Observer struct {
	ObserverDeps
	// requests has a receiver while Run is idle. Run closes each channel that it receives when the refresh is complete.
	requests chan chan struct{}

	mu      sync.Mutex
	reports map[model.VMID]report
}

// report is the last answer of a guest agent.
type report struct {
	pid     int
	ips     []string
	expires time.Time
}

// NewObserver returns a new [Observer]. It queries guest agents only while [Observer.Run] runs.
func NewObserver(d ObserverDeps) *Observer {
	return &Observer{ObserverDeps: d, requests: make(chan chan struct{}), reports: map[model.VMID]report{}}
}

// Run refreshes expired reports whenever [Observer.Observed] is called, until ctx is done.
func (o *Observer) Run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case done := <-o.requests:
			o.refresh(ctx)
			close(done)
		}
	}
}

// Observed returns an entry for each running guest. It does not wait for a slow guest agent, whose answer appears in a
// later call.
func (o *Observer) Observed() map[model.VMID]Observed {
	done := make(chan struct{})
	select {
	case o.requests <- done:
		select {
		case <-done:
		case <-time.After(refreshWait):
		}
	default: // a refresh is in progress
	}
	neighbors, _ := o.Neighbors() // after an error, only the guest agents' addresses are reported
	out := map[model.VMID]Observed{}
	for _, g := range o.Running() {
		var seen []string
		for _, mac := range macsOf(g.Config) {
			seen = append(seen, neighbors[mac]...)
		}
		slices.Sort(seen) // the kernel's order changes
		out[g.ID] = Observed{o.report(g).ips, reachableIPs(seen)}
	}
	return out
}

// report returns the zero report unless there is one from the guest's current run.
func (o *Observer) report(g Running) report {
	o.mu.Lock()
	defer o.mu.Unlock()
	if r := o.reports[g.ID]; r.pid == g.PID {
		return r
	}
	return report{}
}

func (o *Observer) refresh(ctx context.Context) {
	var wg sync.WaitGroup
	slots, running := make(chan struct{}, parallelQueries), map[model.VMID]bool{}
	for _, g := range o.Running() {
		running[g.ID] = true
		if g.Query == nil || time.Now().Before(o.report(g).expires) {
			continue
		}
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			r := query(ctx, g)
			o.mu.Lock()
			defer o.mu.Unlock()
			o.reports[g.ID] = r
		})
	}
	wg.Wait()
	o.mu.Lock()
	defer o.mu.Unlock()
	maps.DeleteFunc(o.reports, func(id model.VMID, _ report) bool { return !running[id] })
}

// query lists the addresses of the guest's NICs before those of its own bridges and tunnels.
func query(ctx context.Context, g Running) report {
	ctx, cancel := context.WithTimeout(ctx, agentTimeout)
	defer cancel()
	all, _ := g.Query(ctx) // a guest agent that does not answer reports nothing
	macs := macsOf(g.Config)
	var onNICs, others []string
	for _, a := range all {
		if slices.Contains(macs, strings.ToUpper(a.MAC)) {
			onNICs = append(onNICs, a.IP)
		} else {
			others = append(others, a.IP)
		}
	}
	r := report{pid: g.PID, ips: reachableIPs(slices.Concat(onNICs, others)), expires: time.Now().Add(reportLifetime)}
	if len(r.ips) == 0 {
		r.expires = time.Now().Add(emptyLifetime)
	}
	return r
}
