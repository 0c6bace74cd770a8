package testbed

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/study/journal"
)

const (
	// ObserveAfter is how long the guest is still observed after a migration has ended. An interruption can begin late,
	// when a switch has to learn the guest's new port or the target's emulator translates code again.
	ObserveAfter = time.Second
	// ObserveBefore is how long before a migration the recorded echoes begin.
	ObserveBefore = 500 * time.Millisecond
)

// MigrationNodes returns the guest's node and the node to which it migrates next.
func (b *Testbed) MigrationNodes(ctx context.Context, g *Guest) (from, to string, err error) {
	from, err = b.Owner(ctx, g)
	if from == g.home {
		return from, g.away, err
	}
	return from, g.home, err
}

// Migrate live-migrates a VM, or migrates a container with a restart, and measures the interruption.
func (b *Testbed) Migrate(
	ctx context.Context, g *Guest, from, to string, insecure bool,
) (journal.MigrationResult, error) {
	m := journal.MigrationResult{From: from, To: to, Begin: b.Now()}
	err := b.requestMigration(ctx, g, &m, insecure)
	return b.measure(ctx, g, m, err)
}

func (b *Testbed) requestMigration(ctx context.Context, g *Guest, m *journal.MigrationResult, insecure bool) error {
	ctx, cancel := context.WithTimeout(ctx, longTimeout)
	defer cancel()
	// Type stays empty by default, because only root may set it.
	how := api.MigrateRequest{Target: m.To, Online: !g.spec.Container, Restart: g.spec.Container}
	if insecure {
		how.Type = "insecure"
	}
	c := b.API(m.From).For(g.kind())
	upid, err := c.Migrate(ctx, m.From, g.ID, how)
	if err != nil {
		return err
	}
	t, end, err := awaitEnd(ctx, c, upid, b.Now, SlowPoll)
	if t.End == 0 {
		cleanup, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
		defer cancel()
		_ = c.CancelTask(cleanup, upid) // if the task continues, the removal of the guest waits for it
		return err
	}
	m.End, m.Rounds = end, t.Rounds
	if p := t.Progress; p != nil {
		m.Downtime, m.CopyTime = time.Duration(p.DowntimeMS)*time.Millisecond, time.Duration(p.TotalMS)*time.Millisecond
	}
	return err
}

// measure adds the echo probe's measurements to a migration that has ended with err.
func (b *Testbed) measure(
	ctx context.Context, g *Guest, m journal.MigrationResult, err error,
) (journal.MigrationResult, error) {
	m.End = cmp.Or(m.End, b.Now())
	label := fmt.Sprintf("%s %s → %s", g.Name(), m.From, m.To)
	b.Recorder.AddSpan("moves", journal.Span{From: m.Begin, To: m.End, Kind: "move", Label: label})
	if err == nil {
		b.Recorder.setLocation(g, m.To, m.End)
		wait.Sleep(ctx, m.End+ObserveAfter-b.Now())
		err = ctx.Err()
	}
	if err == nil { // an interruption that has not ended yet is measured to its end
		_, err = g.awaitReply(ctx, m.End+ObserveAfter, requestTimeout)
	}
	if err != nil {
		m.Err = err.Error()
		return m, fmt.Errorf("migrate %s from %s to %s: %w", g.Name(), m.From, m.To, err)
	}
	gaps := g.Gaps(m.Begin, m.End+ObserveAfter)
	m.LongestPingGap, m.GapAt, m.Sent, m.Lost = gaps.Longest, gaps.Begin, gaps.Sent, gaps.Lost
	m.Echo = g.Echoes(m.Begin-ObserveBefore, m.End+ObserveAfter)
	return m, nil
}

// MigrateTo migrates a guest to a node, unless it is there.
func (b *Testbed) MigrateTo(ctx context.Context, g *Guest, node string) error {
	at, err := b.Owner(ctx, g)
	if err != nil || at == node {
		return err
	}
	m, err := b.Migrate(ctx, g, at, node, false)
	b.Recorder.Edit(func(run *journal.Run) { run.SetupMigrations = append(run.SetupMigrations, m) })
	return err
}
