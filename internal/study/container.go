package study

import (
	"context"
	"slices"
	"time"

	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/study/testbed"
)

// compare runs trials in which the same container is started by Sauh and by bare LXC (lxc-start without Sauh), in
// alternating order. measure is called while the container runs, with the time from the start request to its first
// response.
func (r *runner) compare(
	ctx context.Context, measure func(*testbed.Guest, time.Duration) (map[string]float64, error),
) error {
	g, err := r.guest(ctx)
	if err != nil {
		return err
	}
	g.Discard() // the experiment leaves the container stopped
	// The first run of the disk benchmark allocates its file, which would penalize whichever variant is measured first.
	if _, err := measure(g, 0); err != nil {
		return err
	}
	if err := r.testbed.StopContainer(ctx, g); err != nil {
		return err
	}
	return r.repeat(ctx, func(t *result.Trial) error {
		order := []bool{false, true}
		if r.trialNumber()%2 == 0 {
			slices.Reverse(order)
		}
		for _, bare := range order {
			err := r.testbed.WithContainer(ctx, g, bare, func(start time.Duration) error {
				values, err := measure(g, start)
				for metric, value := range values {
					if bare {
						metric = result.Bare(metric)
					}
					t.Set(metric, value)
				}
				return err
			})
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// start compares the start time of a container under Sauh and under bare lxc-start.
func (r *runner) start(ctx context.Context) error {
	return r.compare(ctx, func(_ *testbed.Guest, start time.Duration) (map[string]float64, error) {
		return map[string]float64{result.StartMS: start.Seconds() * 1000}, nil
	})
}

// containerIO compares a container's disk with the same file system on a loop device with direct I/O.
func (r *runner) containerIO(ctx context.Context) error {
	return r.compare(ctx, func(g *testbed.Guest, _ time.Duration) (map[string]float64, error) {
		speed, err := r.testbed.DiskSpeed(ctx, g)
		if err != nil {
			return nil, err
		}
		values := diskValues(speed)
		values[result.ReadsPerS], values[result.WritesPerS] = speed.ReadsPerS, speed.WritesPerS
		return values, nil
	})
}

// overhead compares a node's memory usage with its containers running and with them stopped.
func (r *runner) overhead(ctx context.Context) error {
	return r.withIdenticalGuests(ctx, r.MemoryMiB, func(node string, all []*testbed.Guest) error {
		after := func(change func(context.Context, *testbed.Guest) error) (testbed.Footprint, error) {
			for _, g := range all {
				if err := change(ctx, g); err != nil {
					return testbed.Footprint{}, err
				}
			}
			return r.testbed.Footprint(ctx, node)
		}
		return r.repeat(ctx, func(t *result.Trial) error {
			stopped, err := after(r.testbed.StopContainer)
			if err != nil {
				return err
			}
			running, err := after(func(ctx context.Context, g *testbed.Guest) error {
				if err := r.testbed.StartContainer(ctx, g); err != nil {
					return err
				}
				return r.testbed.AwaitResponse(ctx, g)
			})
			if err == nil {
				recordOverhead(t, stopped, running, len(all))
			}
			return err
		})
	})
}

// recordOverhead records the memory growth per container. A category that has shrunk counts as 0, so that memory which
// the agent (Sauh's per-node daemon) happens to release cannot hide the memory of the helper processes.
func recordOverhead(t *result.Trial, stopped, running testbed.Footprint, containers int) {
	sum := 0.0
	for metric, bytes := range map[string]int64{
		result.HelpersMiB:  running.HelperBytes, // a helper that outlives its container is overhead too
		result.ServicesMiB: running.ServiceBytes - stopped.ServiceBytes,
		result.KernelMiB:   running.KernelBytes - stopped.KernelBytes,
	} {
		each := mib(max(0, bytes)) / float64(containers)
		t.Set(metric, each)
		sum += each
	}
	t.Set(result.OverheadMiB, sum)
}
