package demo

import (
	"context"
	"errors"
	"fmt"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/lab/probe"
)

const (
	// drained guests leave one node together.
	drained = 10
	// drainedMemory of each of them, in MiB.
	drainedMemory = 128
	// firstDrained is the lowest of their ids.
	firstDrained model.VMID = 110
)

// drain moves guests to a node one by one, and then has all leave it at once: together that should take no longer.
func (b *bench) drain(ctx context.Context) error {
	c, err := b.cast(ctx)
	if err != nil {
		return err
	}
	b.memory = drainedMemory
	var guests []*guest
	for i := range drained {
		g := newGuest(firstDrained + model.VMID(i))
		g.calm = true
		if err := b.createGuest(ctx, g, c.home); err != nil {
			return err
		}
		if err := b.startEcho(g); err != nil {
			return err
		}
		guests = append(guests, g)
	}
	for _, g := range guests {
		if err := g.awaitAnswer(ctx, bootLimit); err != nil {
			return err
		}
	}
	var single time.Duration
	for _, g := range guests {
		m, err := b.measureMove(ctx, g, c.home, c.worker, func(ctx context.Context, from, to string) (time.Duration, error) {
			return b.migrate(ctx, g, from, to)
		})
		if err != nil {
			return err
		}
		single += m.Total()
	}
	begin := b.clock.now()
	upid, err := b.machines.on(c.worker).EmptyNode(ctx, c.worker, api.EmptyOptions{Parallel: drainParallel})
	if err == nil {
		err = waitTask(ctx, b.machines.on(c.worker), upid)
	}
	if err != nil {
		return fmt.Errorf("drain %s: %w", c.worker, err)
	}
	end := b.clock.now()
	if err := rest(ctx, settle); err != nil {
		return err
	}
	var gap time.Duration
	var errs []error
	for _, g := range guests {
		errs = append(errs, g.awaitAnswer(ctx, answerAfterMove))
		gap = max(gap, probe.Gaps(g.echo.series(), b.clock.boot(begin), b.clock.boot(end+settle)).Longest)
	}
	b.tell("drained %d guests from %s in %s; migrating them there one at a time took %s", drained, c.worker, (end - begin).Round(time.Millisecond), single.Round(time.Millisecond))
	b.result.Rows = append(b.result.Rows, judgeDrain(end-begin, single, gap)...)
	return errors.Join(errs...)
}

// drainParallel is what `sauh node drain` takes by itself.
const drainParallel = 3

// judgeDrain compares the time that a drain took with the sum of as many single moves.
func judgeDrain(took, single, gap time.Duration) []BenchRow {
	workload := fmt.Sprintf("drain of %d guests", drained)
	return []BenchRow{
		{Workload: workload, What: "total time", Unit: "ms", Sauh: ms(took), Target: fmt.Sprintf("≤ %d ms, the sum of the individual migrations", single.Milliseconds()), Pass: took <= single},
		{Workload: workload, What: "longest gap", Unit: "ms", Sauh: ms(gap), Target: "< 1000 ms", Pass: gap < longestGap},
	}
}
