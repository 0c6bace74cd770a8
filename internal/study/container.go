package study

import (
	"context"
	"slices"
	"time"

	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/study/testbed"
)

// compare runs trials in which the same container is started by Sauh and by bare LXC, in alternating order. measure is
// called while it runs, with the time that it took to respond.
func (r *runner) compare(
	ctx context.Context, measure func(*testbed.Guest, time.Duration) (map[string]float64, error),
) error {
	g, err := r.guest(ctx)
	if err != nil {
		return err
	}
	g.Discard() // it is left stopped
	// The first run of the disk benchmark allocates its file, which would count against whichever goes first.
	if _, err := measure(g, 0); err != nil {
		return err
	}
	if err := r.bed.StopContainer(ctx, g); err != nil {
		return err
	}
	return r.repeat(ctx, func(t *result.Trial) error {
		order := []bool{false, true}
		if r.number()%2 == 0 {
			slices.Reverse(order)
		}
		for _, bare := range order {
			err := r.bed.WithContainer(ctx, g, bare, func(start time.Duration) error {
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

// start compares the time until a container responds with that under bare lxc-start.
func (r *runner) start(ctx context.Context) error {
	return r.compare(ctx, func(_ *testbed.Guest, start time.Duration) (map[string]float64, error) {
		return map[string]float64{result.StartMS: start.Seconds() * 1000}, nil
	})
}

// containerIO compares a container's disk with the same file system on a loop device with direct I/O.
func (r *runner) containerIO(ctx context.Context) error {
	return r.compare(ctx, func(g *testbed.Guest, _ time.Duration) (map[string]float64, error) {
		speed, err := r.bed.DiskSpeed(ctx, g)
		if err != nil {
			return nil, err
		}
		values := diskValues(speed)
		values[result.ReadsPerS], values[result.WritesPerS] = speed.ReadsPerS, speed.WritesPerS
		return values, nil
	})
}

// overhead compares a node's memory while its containers run with that while they are stopped.
func (r *runner) overhead(ctx context.Context) error {
	return r.withIdenticalGuests(ctx, r.MemoryMiB, func(node string, all []*testbed.Guest) error {
		after := func(change func(context.Context, *testbed.Guest) error) (testbed.Footprint, error) {
			for _, g := range all {
				if err := change(ctx, g); err != nil {
					return testbed.Footprint{}, err
				}
			}
			return r.bed.Footprint(ctx, node)
		}
		return r.repeat(ctx, func(t *result.Trial) error {
			stopped, err := after(r.bed.StopContainer)
			if err != nil {
				return err
			}
			running, err := after(func(ctx context.Context, g *testbed.Guest) error {
				if err := r.bed.StartContainer(ctx, g); err != nil {
					return err
				}
				return r.bed.AwaitResponse(ctx, g)
			})
			if err == nil {
				recordOverhead(t, stopped, running, len(all))
			}
			return err
		})
	})
}

// recordOverhead records the growth for each container. A part that has shrunk counts as 0, so that memory which the
// agent happens to release cannot hide that of the helpers.
func recordOverhead(t *result.Trial, stopped, running testbed.Footprint, containers int) {
	sum := 0.0
	for metric, bytes := range map[string]int64{
		result.HelpersMiB:  running.HelperBytes, // one that outlives its container is overhead too
		result.ServicesMiB: running.ServiceBytes - stopped.ServiceBytes,
		result.KernelMiB:   running.KernelBytes - stopped.KernelBytes,
	} {
		each := mib(max(0, bytes)) / float64(containers)
		t.Set(metric, each)
		sum += each
	}
	t.Set(result.OverheadMiB, sum)
}
