package testbed

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"sync"
	"time"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/lab/probe"
	"sauh.dev/sauh/internal/study/journal"
)

const (
	// EchoInterval is the time between two echo requests to a guest.
	EchoInterval = 10 * time.Millisecond
	// slowEchoInterval saves CPU time where many guests run.
	slowEchoInterval = 50 * time.Millisecond
	// echoNice puts the echo probe ahead of a migration's target QEMU, which runs at -15 during the switchover. The
	// probe takes its timestamps in user space, so any time that it waits for a CPU would count as downtime.
	echoNice = -20
)

// echo is the echo probe of a guest: a client that pings it over UDP for as long as the guest exists.
type echo struct {
	*prober
	zero, interval time.Duration

	mu      sync.Mutex
	samples []probe.Sample // by Seq
}

func (b *Testbed) startEcho(g *Guest) (err error) {
	e := &echo{zero: b.Recorder.zero, interval: EchoInterval}
	if g.spec.SlowEcho {
		e.interval = slowEchoInterval
	}
	if e.prober, err = b.startProber(g, e.handleLine, "echo", "--interval", e.interval.String()); err != nil {
		return err
	}
	if os.Geteuid() == 0 {
		b.Recorder.Warn("raise the priority of the echo probe", sys.SetSessionNice(e.cmd.Process.Pid, echoNice))
	}
	g.echo = e
	return nil
}

// handleLine adds the sample in a line of the probe's output. The probe reports a lost echo only after seconds, so an
// echo without a line counts as lost, with an estimated send time, as soon as a later one is reported. Its own line
// replaces that estimate.
func (e *echo) handleLine(text []byte) {
	var l probe.EchoLine
	if json.Unmarshal(text, &l) != nil || l.Kind != probe.KindEcho && l.Kind != probe.KindLost {
		return
	}
	if l.Sent -= e.zero; l.Recv != 0 {
		l.Recv -= e.zero
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	for seq := uint64(len(e.samples)); seq <= l.Seq; seq++ {
		e.samples = append(e.samples, probe.Sample{Seq: seq, Sent: l.Sent - time.Duration(l.Seq-seq)*e.interval})
	}
	if e.samples[l.Seq].Recv == 0 {
		e.samples[l.Seq] = l.Sample
	}
}

// since returns the samples starting with the last reply before from.
func (e *echo) since(from time.Duration) []probe.Sample {
	e.mu.Lock()
	defer e.mu.Unlock()
	i := len(e.samples)
	for i > 0 {
		if i--; e.samples[i].Recv != 0 && e.samples[i].Recv < from {
			break
		}
	}
	return append([]probe.Sample{}, e.samples[i:]...)
}

// lastReply is when the guest last responded before a moment; 0 if it never did.
func (e *echo) lastReply(before time.Duration) time.Duration {
	if all := e.since(before); len(all) > 0 {
		return all[0].Recv
	}
	return 0
}

// LongestOutage returns the longest time without a reply after since, including an outage that still lasts. It returns
// 0 if since is 0 or the probe has failed.
func (b *Testbed) LongestOutage(g *Guest, since time.Duration) time.Duration {
	if since == 0 || g.echo.exited() != nil {
		return 0
	}
	now := b.Now()
	return min(now-since, max(now-g.echo.lastReply(now), g.Gaps(since, now).Longest))
}

// Gaps measures the interruptions of the guest's echo replies that overlap a period.
func (g *Guest) Gaps(from, to time.Duration) probe.GapReport {
	return probe.Gaps(g.echo.since(from), from, to)
}

// Echoes returns the echoes that were sent in a period.
func (g *Guest) Echoes(from, to time.Duration) []journal.Echo {
	var all []journal.Echo
	for _, s := range g.echo.since(from) {
		e := journal.Echo{At: s.Sent, Trip: s.Recv - s.Sent}
		if s.Recv == 0 {
			e.Trip = -1
		}
		if s.Sent >= from && s.Sent <= to {
			all = append(all, e)
		}
	}
	return all
}

// awaitReply returns the arrival of the first reply to an echo that was sent after a moment.
func (g *Guest) awaitReply(ctx context.Context, after, timeout time.Duration) (at time.Duration, err error) {
	var probeErr error
	err = Await(ctx, "a response from "+g.Name()+" at "+
		g.address.Addr().String(), timeout, func(context.Context) error {
		var ok bool
		if at, ok = probe.FirstReply(g.echo.since(after), after); ok {
			return nil
		}
		if probeErr = g.echo.exited(); probeErr != nil {
			return nil
		}
		return errors.New("no reply to UDP port 7")
	})
	return at, errors.Join(err, probeErr)
}

// AwaitResponse waits until the guest responds, allowing for a boot.
func (b *Testbed) AwaitResponse(ctx context.Context, g *Guest) error {
	_, err := g.awaitReply(ctx, b.Now(), g.bootTimeout())
	return err
}
