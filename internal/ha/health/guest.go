package health

import (
	"context"
	"errors"
	"sync"
	"time"

	core "sauh.dev/sauh/internal/core/health"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/vm/qga"
)

// Follower reports a guest's incidents. *qemu.Process implements it.
type Follower interface {
	// Follow calls report for each incident until ctx is done or the guest exits.
	Follow(ctx context.Context, report func(core.Incident))
}

// Pinger pings a guest agent. *qga.Client implements it.
type Pinger interface {
	// Ping returns an error that wraps qga.ErrUnresponsive if the guest did not respond in time. Other errors imply
	// nothing about the guest.
	Ping(ctx context.Context) error
}

// Guest monitors one guest. All fields except Agent and IOError must be set before Run.
type Guest struct {
	Params core.Params
	QEMU   Follower
	// Agent is nil if the guest has no guest agent.
	Agent Pinger
	// HoldReason returns the reason why missed pings currently do not count ("frozen", "migrating", "shutting down"),
	// or "" if they do. It is called before and after each ping.
	HoldReason func() string
	// Changed is called with each new condition, never concurrently. It is not called for the initial zero value.
	Changed func(core.Condition)
	// IOError is called for each I/O error on one of the guest's disks.
	IOError func(core.Incident)

	mu      sync.Mutex
	machine *core.Guest
	last    core.Condition
}

// Run monitors the guest until ctx is done or the guest exits, and waits for its goroutines. It must be called only
// once.
func (g *Guest) Run(ctx context.Context) {
	g.machine = core.NewGuest(g.Params)
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		defer cancel()
		g.QEMU.Follow(ctx, g.observe)
	})
	if g.Agent == nil {
		<-ctx.Done()
		return
	}
	for wait.Sleep(ctx, g.pingInterval()) {
		g.ping(ctx)
	}
}

// pingInterval returns the time until the next ping. It is short until the guest's first response, because the start of
// dependent guests may be waiting for that.
func (g *Guest) pingInterval() time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.last.AgentReady {
		return g.Params.PingEvery
	}
	return g.Params.PingFirst
}

func (g *Guest) observe(i core.Incident) {
	g.step(func(m *core.Guest) { m.Observe(i) })
	if i.Kind == core.IOError && g.IOError != nil {
		g.IOError(i)
	}
}

// step applies change to the state machine and reports a new condition.
func (g *Guest) step(change func(m *core.Guest)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	change(g.machine)
	if c := g.machine.Condition(); c.AgentReady != g.last.AgentReady || c.Fault != g.last.Fault {
		g.last = c
		g.Changed(c)
	}
}

func (g *Guest) ping(ctx context.Context) {
	var q core.Ping
	var ok bool
	held := g.HoldReason()
	g.step(func(m *core.Guest) {
		m.Hold(held)
		q, ok = m.BeginPing()
	})
	if !ok {
		return
	}
	pingCtx, cancel := context.WithTimeout(ctx, g.Params.PingTimeout)
	err := g.Agent.Ping(pingCtx)
	cancel()
	if err != nil && !errors.Is(err, qga.ErrUnresponsive) {
		return
	}
	held = g.HoldReason()
	g.step(func(m *core.Guest) {
		m.Hold(held)
		miss := ""
		if err != nil {
			miss = err.Error()
		}
		m.EndPing(q, miss)
	})
}
