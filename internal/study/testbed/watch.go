package testbed

import (
	"context"
	"sync"
	"time"

	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/study/journal"
	"sauh.dev/sauh/internal/study/result"
)

// quorumTimeout is the duration of a node's HA lease: the cluster itself gives up on a node that is unresponsive for
// that long. A shorter one would count a busy machine as a loss of quorum.
const quorumTimeout = 10 * time.Second

// pollQuorum asks every node that has power, once per second.
func (b *Testbed) pollQuorum(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for ok := true; ok; ok = wait.Sleep(ctx, time.Second) {
		for _, n := range b.Nodes() {
			if !b.Recorder.isOff(n) {
				wg.Go(func() { b.pollNode(ctx, n) })
			}
		}
	}
}

func (b *Testbed) pollNode(ctx context.Context, node string) {
	p := journal.Poll{Node: node, At: b.Now()}
	timeoutCtx, cancel := context.WithTimeout(ctx, quorumTimeout)
	defer cancel()
	st, err := b.API(node).ClusterStatus(timeoutCtx)
	p.Took = b.Now() - p.At
	switch {
	case ctx.Err() != nil:
		return
	case err != nil && timeoutCtx.Err() != nil:
		p.Reason = "no response within " + quorumTimeout.String()
	case err != nil:
		p.Reason = err.Error()
	case !st.Quorate:
		p.Reason = "not quorate"
	default:
		p.Quorate = true
	}
	b.Recorder.addPoll(p)
}

// Sample is a value at a moment of the run.
type Sample struct {
	At    time.Duration
	Value float64
}

// Watch samples a cluster during a fault.
type Watch struct {
	stops []func()

	mu     sync.Mutex
	series map[string][]Sample
}

// Watch samples each node's quorum four times per second. In the lab it also counts the processes that can write
// to the guest's disk, every 50 ms. The caller stops it.
func (b *Testbed) Watch(g *Guest) *Watch {
	w := &Watch{series: map[string][]Sample{}}
	for _, n := range b.Nodes() {
		w.stops = append(w.stops, b.every(250*time.Millisecond, func(ctx context.Context) {
			timeoutCtx, cancel := context.WithTimeout(ctx, 2*time.Second)
			defer cancel()
			s := Sample{At: b.Now()}
			switch st, err := b.API(n).ClusterStatus(timeoutCtx); {
			case ctx.Err() != nil:
				return
			case err != nil:
				s.Value = -1
			case st.Quorate:
				s.Value = 1
			}
			w.add(result.QuorumSeries+n, s)
		}))
	}
	// A blocklisted QEMU may run on, although it cannot write.
	if b.lab != nil && b.fencing != cephFencing {
		w.stops = append(w.stops, b.every(50*time.Millisecond, func(context.Context) {
			w.add(result.WritersSeries, Sample{b.Now(), float64(b.lab.writers(g))})
		}))
	}
	return w
}

func (w *Watch) add(name string, s Sample) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.series[name] = append(w.series[name], s)
}

// Stop ends the sampling and returns the series by their names in package result. It is idempotent.
func (w *Watch) Stop() map[string][]Sample {
	for _, stop := range w.stops {
		stop()
	}
	return w.series
}

// Usage is a node's use of its machine at a moment.
type Usage struct {
	At time.Duration
	// CPU is the time that its cores have worked, since an arbitrary moment.
	CPU         time.Duration
	MemoryBytes int64
}

// WatchUsage samples a node five times per second. The returned function stops that, and is idempotent.
func (b *Testbed) WatchUsage(node string) (stop func() []Usage) {
	var all []Usage
	end := b.every(200*time.Millisecond, func(ctx context.Context) {
		if u, err := b.Site.usage(ctx, node); err == nil {
			u.At = b.Now()
			all = append(all, u)
		}
	})
	return func() []Usage { end(); return all }
}
