package demo

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/lab/report"
)

const (
	// benchMemory of each guest that is moved, in MiB.
	benchMemory = 512
	// dirtySize is how much of its memory a guest writes to, in MiB.
	dirtySize = 128
	// longMoves is how often one guest goes to and fro.
	longMoves = 100
	// ledgerAfter so many moves of those.
	ledgerAfter = 20
)

// BenchOptions say what to measure of live migration.
type BenchOptions struct {
	Options
	// Pairs of moves for each workload, one by Sauh and one by hand each.
	Pairs int
	// Insecure has all moves go in the clear, instead of encrypted, as they usually are.
	Insecure bool
	// Only names the measurements to make; none is all. See [BenchNames].
	Only []string
}

// measurement is one part of the bench: guest 100 and its twin are there, and idle but for an echo.
type measurement struct {
	name, title string
	do          func(*bench, context.Context) error
}

// measurements in the order in which they are made.
func measurements() []measurement {
	under := func(name, what string, begin, end func(*bench, context.Context) error) measurement {
		return measurement{name, "migrate a guest that " + what, func(b *bench, ctx context.Context) error { return b.compare(ctx, name, begin, end) }}
	}
	nothing := func(*bench, context.Context) error { return nil }
	return []measurement{
		under("idle", "is idle", nothing, nothing),
		under("transfers", "streams and serves files", (*bench).beginTransfers, (*bench).endTransfers),
		under("dirty-50", "dirties memory at 50 MiB/s", dirty(50), dirty(0)),
		under("dirty-200", "dirties memory at 200 MiB/s", dirty(200), dirty(0)),
		{"to-and-fro", fmt.Sprintf("migrate a guest %d times", longMoves), (*bench).goToAndFro},
		{"drain", fmt.Sprintf("drain a node with %d guests", drained), (*bench).drain}, // last: the node stays in maintenance
	}
}

// BenchNames are what BenchOptions.Only may name.
func BenchNames() []string {
	var names []string
	for _, m := range measurements() {
		names = append(names, m.name)
	}
	return names
}

// bench is one run.
type bench struct {
	*demo
	pairs  int
	result BenchResult
}

// Bench measures live migration in a machine room, beside the same QEMU driven by bare QMP commands. It needs root.
// What went wrong is in the result's Failures; an error means that there is none.
func Bench(ctx context.Context, o BenchOptions) (r BenchResult, err error) {
	for _, name := range o.Only {
		if !slices.Contains(BenchNames(), name) {
			return r, model.Invalidf("only", "unknown measurement %q: use %s", name, strings.Join(BenchNames(), ", "))
		}
	}
	if o.Pairs < 1 {
		return r, model.Invalidf("runs", "at least one run is required, got %d", o.Pairs)
	}
	if err := o.complete(); err != nil {
		return r, err
	}
	d := newDemo(o.Options)
	d.memory, d.insecure = benchMemory, o.Insecure
	b := &bench{demo: d, pairs: o.Pairs}
	err = d.play(ctx, b.story(o.Only), func() error {
		b.result.Host, b.result.Failures = d.run.Host, d.run.Failures
		return nil
	})
	return b.result, err
}

func (b *bench) story(only []string) []step {
	steps := []step{
		{"build the probe guest image", b.buildImage, true},
		{"start a three-node lab", b.bringUp, true},
		{"create a cluster on n1 and join n2 and n3 with a join key", b.formCluster, true},
		{"add the shared storage nas", b.addStorage, true},
		{"create and start guest 100", b.startMoving, true},
		{"start guest 102, an identical guest without Sauh, with bare QMP", b.startByHand, true},
	}
	for _, m := range measurements() {
		if len(only) == 0 || slices.Contains(only, m.name) {
			steps = append(steps, step{m.title, func(ctx context.Context) error { return m.do(b, ctx) }, false})
		}
	}
	return steps
}

func (b *bench) startMoving(ctx context.Context) error {
	c, err := b.cast(ctx)
	if err != nil {
		return err
	}
	if err := b.createGuest(ctx, b.moving, c.home); err != nil {
		return err
	}
	if err := b.startEcho(b.moving); err != nil {
		return err
	}
	return b.moving.awaitAnswer(ctx, bootLimit)
}

// ends says between which two nodes guest 100 goes.
func (b *bench) ends(ctx context.Context) (at, to string, err error) {
	if at, err = b.machines.where(ctx, b.run.Nodes[0], b.moving.id); err != nil {
		return "", "", err
	}
	c, err := b.cast(ctx)
	if err != nil {
		return "", "", err
	}
	if to = c.away; to == at {
		to = c.home
	}
	return at, to, nil
}

// compare moves guest 100 and its twin in turns while both do the same work.
func (b *bench) compare(ctx context.Context, name string, begin, end func(*bench, context.Context) error) error {
	if err := begin(b, ctx); err != nil {
		return err
	}
	at, to, err := b.ends(ctx)
	if err != nil {
		return err
	}
	if err := rest(ctx, settle); err != nil {
		return err
	}
	var pairs []report.Migration
	var errs []error
	for n := range b.pairs {
		pair, sauhErr, handErr := b.movePair(ctx, n, at, to)
		pairs, errs = append(pairs, pair), append(errs, sauhErr, handErr)
		b.tell("%d of %d: %s by Sauh, %s by bare QMP", n+1, b.pairs, sayMove(pair.Sauh), sayMove(pair.Hand))
		if ctx.Err() != nil {
			break
		}
		if pair.Sauh.Made() {
			at, to = to, at
		}
	}
	b.run.Migrations = append(b.run.Migrations, pairs...)
	b.result.Rows = append(b.result.Rows, compareGaps(name, pairs), compareTotals(name, pairs))
	return errors.Join(append(errs, end(b, ctx))...)
}

func (b *bench) beginTransfers(context.Context) error {
	for _, g := range []*guest{b.moving, b.byHand} {
		if err := b.startStream(g); err != nil {
			return err
		}
		b.startDownloads(g)
	}
	return nil
}

func (b *bench) endTransfers(ctx context.Context) error {
	var errs []error
	for _, g := range []*guest{b.moving, b.byHand} {
		list, err := g.files.end(ctx)
		errs = append(errs, err)
		for _, t := range append(list, b.endStream(g.stream)) {
			if !t.OK {
				errs = append(errs, fmt.Errorf("%s from %s: %s", t.Kind, t.Guest, t.Reason))
			}
		}
	}
	return errors.Join(errs...)
}

// dirty has both guests write to their memory, rate MiB/s each.
func dirty(rate int) func(*bench, context.Context) error {
	return func(b *bench, ctx context.Context) error {
		for _, g := range []*guest{b.moving, b.byHand} {
			if err := b.dirty(ctx, g, rate); err != nil {
				return err
			}
		}
		return nil
	}
}

func (b *bench) dirty(ctx context.Context, g *guest, rate int) error {
	return b.inRoom(ctx, "sauh", "lab", "probe", "dirty", "--target", g.address(), "--rate", strconv.Itoa(rate), "--mib", strconv.Itoa(dirtySize))
}

// goToAndFro looks for what one move does not show: something lost, or left in the agents, with each.
func (b *bench) goToAndFro(ctx context.Context) error {
	if err := b.startLedger(b.moving); err != nil {
		return err
	}
	at, to, err := b.ends(ctx)
	if err != nil {
		return err
	}
	var gaps []time.Duration
	var before, after int64
	failed := 0
	for n := 1; n <= longMoves && ctx.Err() == nil; n++ {
		m, err := b.measureMove(ctx, b.moving, at, to, b.moveBySauh)
		if err != nil {
			failed++
			b.tell("migration %d: %v", n, err)
			if at, to, err = b.ends(ctx); err != nil {
				return err
			}
			continue
		}
		gaps, at, to = append(gaps, m.Gap), to, at
		if n%ledgerAfter != 0 {
			continue
		}
		if err := b.checkLedger(ctx, b.moving, fmt.Sprintf("migration %d", n)); err != nil {
			return err
		}
		after = b.agentMemory()
		if before == 0 {
			before = after
		}
		b.tell("%d migrations, %d failed; the agents use %d MiB", n, failed, after>>20)
	}
	b.result.Rows = append(b.result.Rows, judgeToAndFro(gaps, failed, b.run.Ledger, before, after)...)
	return errors.Join(ctx.Err(), b.moving.ledger.stop())
}

// agentMemory is what Sauh's processes hold on all nodes together, in bytes: the smallest of the last seconds, since Go's
// runtime gives memory back late.
func (b *bench) agentMemory() int64 {
	const seconds = 10
	b.mu.Lock()
	defer b.mu.Unlock()
	var sum int64
	for _, l := range b.run.Load {
		least := int64(0)
		for _, s := range l.Samples[max(0, len(l.Samples)-seconds):] {
			if least == 0 || s.SauhBytes < least {
				least = s.SauhBytes
			}
		}
		sum += least
	}
	return sum
}
