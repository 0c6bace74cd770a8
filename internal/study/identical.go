package study

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/study/testbed"
)

const (
	// firstGroupSlot is the first guest slot (see [testbed.GuestSpec]) for identical guests, beyond the slots that
	// other experiments use.
	firstGroupSlot = 10
	ksmMemoryMiB   = 256
	drainMemoryMiB = 128
	// drainParallel is the default of `sauh node drain`.
	drainParallel = 3
)

// withIdenticalGuests calls f while the experiment's identical guests run on one node, with no other guests in the lab.
func (r *runner) withIdenticalGuests(
	ctx context.Context, memoryMiB int, f func(node string, all []*testbed.Guest) error,
) error {
	if err := r.testbed.RemoveGuests(ctx); err != nil {
		return err
	}
	var all []*testbed.Guest
	for i := range r.experiment.Guests {
		spec := testbed.GuestSpec{
			Slot: firstGroupSlot + i, Storage: r.experiment.Storage, MemoryMiB: memoryMiB, SlowEcho: true,
			Container: r.experiment.Container,
		}
		g, err := r.testbed.StartGuest(ctx, spec)
		if err != nil {
			return err
		}
		all = append(all, g)
	}
	node, err := r.testbed.Owner(ctx, all[0])
	for _, g := range all {
		if err == nil {
			err = cmp.Or(r.testbed.AwaitResponse(ctx, g), r.testbed.MigrateTo(ctx, g, node))
		}
	}
	if err == nil {
		err = f(node, all)
	}
	if err != nil {
		return err
	}
	return r.testbed.RemoveGuests(ctx)
}

// ksm measures the memory that KSM saves. In the lab, it starts identical guests and simulates a memory shortage. On
// the user's cluster, it only reads the current counters.
func (r *runner) ksm(ctx context.Context) error {
	return r.repeat(ctx, func(t *result.Trial) error {
		record := func(guests, saved int64, err error) error {
			t.Set(result.GuestsMiB, mib(guests))
			t.Set(result.SavedMiB, mib(saved))
			t.Set(result.SavedPct, 100*float64(saved)/float64(guests))
			return err
		}
		if r.Cluster != nil {
			return record(r.testbed.CurrentKSM(ctx))
		}
		memory := ksmMemoryMiB
		if r.Image != "" {
			memory = r.MemoryMiB
		}
		return r.withIdenticalGuests(ctx, memory, func(node string, all []*testbed.Guest) error {
			saved, err := r.testbed.RunKSM(ctx, node)
			for _, g := range all {
				err = cmp.Or(err, r.testbed.AwaitResponse(ctx, g))
			}
			return record(int64(len(all)*memory)<<20, saved, err)
		})
	})
}

// drain migrates guests to a node one by one, and then drains that node. The drain should take no longer than the
// individual migrations did in total.
func (r *runner) drain(ctx context.Context) error {
	return r.repeat(ctx, func(t *result.Trial) error {
		return r.withIdenticalGuests(ctx, drainMemoryMiB, func(from string, all []*testbed.Guest) error {
			node := r.testbed.Others(from)[0]
			var single, gap time.Duration
			for _, g := range all {
				m, err := r.testbed.Migrate(ctx, g, from, node, r.experiment.Insecure)
				if err != nil {
					return err
				}
				single += m.Total()
			}
			begin := r.testbed.Now()
			took, err := r.testbed.TimeTask(ctx, node, testbed.SlowPoll, func(c *client.Client) (string, error) {
				return c.DrainNode(ctx, node, api.DrainOptions{Parallel: drainParallel})
			})
			wait.Sleep(ctx, testbed.ObserveAfter)
			if err = cmp.Or(err, ctx.Err()); err != nil {
				return fmt.Errorf("drain %s: %w", node, err)
			}
			for _, g := range all {
				if err := r.testbed.AwaitResponse(ctx, g); err != nil {
					return err
				}
				gap = max(gap, g.Gaps(begin, begin+took+testbed.ObserveAfter).Longest)
			}
			t.SetMS(result.TotalMS, took)
			t.SetMS(result.SingleMS, single)
			t.SetMS(result.DowntimeMS, gap)
			return nil
		})
	})
}
