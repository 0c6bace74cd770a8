package disks

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/vm/qemu"
	"sauh.dev/sauh/internal/vm/qga"
	"sauh.dev/sauh/internal/vm/qga/qgatest"
)

// withAgent is a process that has only the socket of its guest agent.
type withAgent struct {
	Process
	spec qemu.Spec
}

func (p withAgent) Spec() qemu.Spec { return p.spec }

func TestFileSystemsAreFrozenIfTheGuestAllowsIt(t *testing.T) {
	for agent, want := range map[string]bool{"1": true, "enabled=1,freeze-fs=0": false, "0": false} {
		t.Run(agent, func(t *testing.T) {
			p := withAgent{spec: qemu.Spec{VMID: 100, RunDir: t.TempDir(), GuestAgent: true}}
			inside := qgatest.Start()
			t.Cleanup(inside.Close)
			for _, c := range []string{"guest-fsfreeze-freeze", "guest-fsfreeze-thaw"} {
				inside.Handle(c, func(json.RawMessage) (any, error) { return 1, nil })
			}
			if err := inside.Listen(t.Context(), p.spec.AgentSocket()); err != nil {
				t.Fatal(err)
			}
			conf, err := pveconf.ParseGuest([]byte("agent: " + agent + "\n"))
			if err != nil {
				t.Fatal(err)
			}
			freeze(t.Context(), conf, p, t.Logf)()
			if got := slices.Contains(inside.Commands(), "guest-fsfreeze-freeze"); got != want {
				t.Errorf("held: %v, want %v", got, want)
			}
		})
	}
}

func TestFreezeGivesUpEarlyOnAnUnresponsiveAgent(t *testing.T) {
	for name, unresponsive := range map[string]bool{"never responds": true, "stops responding at the freeze": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				inside := qgatest.Start()
				defer inside.Close()
				inside.SetUnresponsive(unresponsive)
				inside.Handle("guest-fsfreeze-freeze", func(json.RawMessage) (any, error) {
					return nil, qga.ErrNoResponse
				})
				ctx, cancel := context.WithTimeout(t.Context(), 6*time.Hour)
				defer cancel()
				began := time.Now()
				requested := tryFreeze(ctx, inside.Client(), t.Logf)
				if took := time.Since(began); requested == unresponsive || took > 2*time.Minute {
					t.Errorf("freeze requested: %v, after %s", requested, took)
				}
			})
		})
	}
}

func TestThawWaitsOnlyBrieflyForAnUnresponsiveAgent(t *testing.T) {
	for cancelAfter, want := range map[time.Duration]time.Duration{
		0: cancelledThawTimeout, time.Second: time.Second + cancelledThawTimeout, time.Hour: thawTimeout,
	} {
		synctest.Test(t, func(t *testing.T) {
			inside, began := qgatest.Start(), time.Now()
			defer inside.Close()
			inside.SetUnresponsive(true)
			ctx, cancel := context.WithTimeout(t.Context(), cancelAfter)
			defer cancel()
			if err := tryThaw(ctx, inside.Client()); !errors.Is(err, qga.ErrUnresponsive) || time.Since(began) != want {
				t.Errorf("cancelled after %s: got %v after %s, want %s", cancelAfter, err, time.Since(began), want)
			}
		})
	}
}
