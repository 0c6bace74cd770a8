package health

import (
	"context"
	"encoding/json"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	core "sauh.dev/sauh/internal/core/health"
	"sauh.dev/sauh/internal/vm/qemu"
	"sauh.dev/sauh/internal/vm/qga"
	"sauh.dev/sauh/internal/vm/qga/qgatest"
)

// The types that the agent passes implement the interfaces.
var (
	_ Follower = (*qemu.Process)(nil)
	_ Pinger   = (*qga.Client)(nil)
	_ Prober   = (*Child)(nil)
)

// fakeQEMU reports the incidents that are sent to it.
type fakeQEMU chan core.Incident

func (q fakeQEMU) Follow(ctx context.Context, report func(core.Incident)) {
	for {
		select {
		case <-ctx.Done():
			return
		case i, ok := <-q:
			if !ok {
				return
			}
			report(i)
		}
	}
}

// monitoredGuest is a guest under test.
type monitoredGuest struct {
	agent *qgatest.Agent
	qemu  fakeQEMU
	done  chan struct{}

	mu       sync.Mutex
	held     string
	reported []core.Condition
	errors   []core.Incident
}

func (p *monitoredGuest) conditions() []core.Condition {
	p.mu.Lock()
	defer p.mu.Unlock()
	return append([]core.Condition(nil), p.reported...)
}

func (p *monitoredGuest) hold(why string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.held = why
}

func watch(t *testing.T, f func(t *testing.T, p *monitoredGuest)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		p := &monitoredGuest{agent: qgatest.Start(), qemu: make(fakeQEMU), done: make(chan struct{})}
		defer p.agent.Close()
		g := &Guest{
			Params: core.DefaultParams(), QEMU: p.qemu, Agent: p.agent.Client(),
			HoldReason: func() string { p.mu.Lock(); defer p.mu.Unlock(); return p.held },
			Changed: func(c core.Condition) {
				p.mu.Lock()
				defer p.mu.Unlock()
				p.reported = append(p.reported, c)
			},
			IOError: func(i core.Incident) {
				p.mu.Lock()
				defer p.mu.Unlock()
				p.errors = append(p.errors, i)
			},
		}
		ctx, cancel := context.WithCancel(t.Context())
		go func() { defer close(p.done); g.Run(ctx) }()
		p.qemu <- core.Incident{Kind: core.StatusKnown, Status: "running"}
		f(t, p)
		cancel()
		<-p.done
	})
}

func (p *monitoredGuest) want(t *testing.T, want ...core.Condition) {
	t.Helper()
	synctest.Wait()
	if diff := cmp.Diff(want, p.conditions()); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func waitUnresponsive(t *testing.T, p *monitoredGuest) core.Condition {
	t.Helper()
	all := p.conditions()
	last := all[len(all)-1]
	if last.Fault != core.FaultUnresponsive || !last.AgentReady || last.Reason == "" {
		t.Fatalf("the guest is not unresponsive: %+v", all)
	}
	return last
}

func TestUnresponsiveGuestIsUnhealthyUntilItResponds(t *testing.T) {
	watch(t, func(t *testing.T, p *monitoredGuest) {
		time.Sleep(3 * time.Second)
		p.want(t, core.Condition{AgentReady: true})
		time.Sleep(time.Hour)
		p.want(t, core.Condition{AgentReady: true})
		p.agent.SetUnresponsive(true)
		time.Sleep(46 * time.Second)
		unhealthy := waitUnresponsive(t, p)
		p.agent.SetUnresponsive(false)
		time.Sleep(15 * time.Second)
		p.want(t, core.Condition{AgentReady: true}, unhealthy, core.Condition{AgentReady: true})
	})
}

func TestFrozenGuestIsNotUnresponsive(t *testing.T) {
	watch(t, func(t *testing.T, p *monitoredGuest) {
		time.Sleep(time.Minute)
		p.agent.SetUnresponsive(true)
		time.Sleep(20 * time.Second)
		p.hold("frozen")
		time.Sleep(time.Hour)
		p.hold("")
		time.Sleep(29 * time.Second)
		p.want(t, core.Condition{AgentReady: true})
		time.Sleep(30 * time.Second)
		waitUnresponsive(t, p)
	})
}

func TestGuestResetRestartsMonitoring(t *testing.T) {
	watch(t, func(t *testing.T, p *monitoredGuest) {
		time.Sleep(time.Minute)
		p.qemu <- core.Incident{Kind: core.Panicked}
		p.agent.SetUnresponsive(true)
		p.qemu <- core.Incident{Kind: core.Reset}
		time.Sleep(10 * time.Minute) // a long boot
		p.agent.SetUnresponsive(false)
		time.Sleep(10 * time.Second)
		p.want(t, core.Condition{AgentReady: true},
			core.Condition{AgentReady: true, Fault: core.FaultPanicked, Reason: "the guest kernel panicked"},
			core.Condition{}, core.Condition{AgentReady: true})
	})
}

func TestBusyGuestAgentIsNotUnresponsive(t *testing.T) {
	watch(t, func(t *testing.T, p *monitoredGuest) {
		time.Sleep(time.Minute)
		// an error response shows that the agent is alive
		p.agent.Handle("guest-ping", func(json.RawMessage) (any, error) { return nil, context.Canceled })
		time.Sleep(10 * time.Minute)
		p.want(t, core.Condition{AgentReady: true})
	})
}

func TestIOErrorsArePassedOn(t *testing.T) {
	watch(t, func(t *testing.T, p *monitoredGuest) {
		i := core.Incident{Kind: core.IOError, Disk: "virtio0", Volume: "nas:100/a", Reason: "Input/output error"}
		p.qemu <- i
		synctest.Wait()
		if diff := cmp.Diff([]core.Incident{i}, p.errors); diff != "" {
			t.Error(diff)
		}
		p.want(t)
	})
}

func TestMonitoringStopsWhenGuestExits(t *testing.T) {
	watch(t, func(t *testing.T, p *monitoredGuest) {
		close(p.qemu)
		select {
		case <-p.done:
		case <-time.After(time.Minute):
			t.Error("it is still running")
		}
	})
}
