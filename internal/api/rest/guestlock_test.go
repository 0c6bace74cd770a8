package rest

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// oneOperation holds the lock of every guest until it is done.
type oneOperation struct{ api.GuestOperation }

func (o oneOperation) Operation(model.VMID) *api.GuestOperation {
	select {
	case <-o.Done:
		return nil
	default:
		return &o.GuestOperation
	}
}

func TestARequestWaitsForTheOperationOnItsGuest(t *testing.T) {
	const config, short, long = "POST /nodes/{node}/qemu/{vmid}/config", 9 * time.Second, time.Minute
	for _, tt := range []struct {
		name, route string
		refusal     error // while the lock is held; nil for the lock conflict itself
		duration    time.Duration
		migration   bool
		waits       time.Duration
		phrase      string // "" for success
	}{
		{name: "lock conflict", route: config, duration: short, waits: short},
		{name: "outdated state", route: config, refusal: model.ErrNotFound, duration: short, waits: short},
		{
			name: "timeout", route: config, duration: long, waits: GuestLockTimeout,
			phrase: "can't lock file '/var/lock/qemu-server/lock-100.conf' - got timeout: guest 100 is busy (start)",
		},
		{name: "migration", route: config, duration: short, migration: true, phrase: "VM is locked (migrate)"},
		{
			name: "container", route: "PUT /nodes/{node}/lxc/{vmid}/config", duration: long, waits: GuestLockTimeout,
			phrase: "can't lock file '/run/lock/lxc/pve-config-100.lock' - got timeout",
		},
		{name: "failure", route: config, refusal: context.Canceled, duration: short, phrase: "context canceled"},
		{
			name: "partly applied", route: config, refusal: api.PartlyApplied(model.Errorf(model.ErrBusy, "half")),
			duration: short, phrase: "half",
		},
		{name: "read", route: "GET /nodes/{node}/qemu/{vmid}/config", duration: short, phrase: "guest 100 is busy"},
		{
			name: "agent", route: "POST /nodes/{node}/qemu/{vmid}/agent/exec", duration: short,
			phrase: "guest 100 is busy",
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			done := make(chan struct{})
			defer time.AfterFunc(tt.duration, func() { close(done) }).Stop()
			locks := oneOperation{api.GuestOperation{What: "start", Migration: tt.migration, Done: done}}
			rt := WaitForGuestLock(Handle(tt.route, func(context.Context, *Call) (any, error) {
				switch op := locks.Operation(100); {
				case op == nil:
					return "done", nil
				case tt.refusal != nil:
					return nil, tt.refusal
				default:
					return nil, &api.GuestBusyError{VMID: 100, GuestOperation: *op}
				}
			}), locks)
			began := time.Now() // synctest's fake clock
			_, err := rt.do(t.Context(), &Call{Args: Args{"vmid": "100"}, server: &Server{}})
			if waited := time.Since(began); waited != tt.waits {
				t.Errorf("%s: waited %s, want %s", tt.name, waited, tt.waits)
			}
			if (err == nil) != (tt.phrase == "") || err != nil && !strings.HasPrefix(AsError(err).Phrase(), tt.phrase) {
				t.Errorf("%s: got %v, want %q", tt.name, err, tt.phrase)
			}
		})
	}
}
