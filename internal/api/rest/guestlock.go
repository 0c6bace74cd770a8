package rest

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// GuestLockTimeout is how long a request waits for another operation on its guest, as in Proxmox VE.
const GuestLockTimeout = 10 * time.Second

// WaitForGuestLock makes a route that changes a guest wait for the operation in progress on it. Other routes, and all
// routes if locks is nil, are returned unchanged.
//
// A request that is refused during an operation is repeated from the beginning afterwards. Waiting only for the lock
// would not do: a stop that follows a start has already seen that the guest is not running.
func WaitForGuestLock(rt Route, locks api.GuestLocks) Route {
	kind, _ := guestKind(rt.segments)
	if locks == nil || rt.do == nil || rt.Method == http.MethodGet || kind == "" ||
		slices.Contains(rt.segments, "agent") { // the guest may have executed a command that failed
		return rt
	}
	lockFile := "/var/lock/qemu-server/lock-%s.conf"
	if kind == model.CT {
		lockFile = "/run/lock/lxc/pve-config-%s.lock"
	}
	do := rt.do
	rt.do = func(ctx context.Context, c *Call) (any, error) {
		id := c.Args.VMID()
		timeout := time.NewTimer(GuestLockTimeout)
		defer timeout.Stop()
		for {
			before := locks.Operation(id)
			data, err := do(ctx, c)
			op := blockingOperation(err, before, locks.Operation(id))
			if op == nil {
				return data, err
			}
			if op.Migration {
				return nil, withLockPhrase(err, kind.Noun()+" is locked (migrate)")
			}
			select {
			case <-op.Done:
			case <-ctx.Done():
				return nil, err
			case <-timeout.C:
				return nil, withLockPhrase(err, "can't lock file '"+fmt.Sprintf(lockFile, id)+"' - got timeout")
			}
			if await := c.server.cfg.AwaitWrites; await != nil {
				await(ctx)
			}
		}
	}
	return rt
}

// blockingOperation returns the operation that may have caused err, or nil. The parameters before and after are the
// operations that held the guest's lock before and after the request.
func blockingOperation(err error, before, after *api.GuestOperation) *api.GuestOperation {
	if errors.As(err, new(api.PartlyAppliedError)) {
		return nil
	}
	if busy, ok := errors.AsType[*api.GuestBusyError](err); ok {
		return &busy.GuestOperation
	}
	refusals := []error{model.ErrBusy, model.ErrNotFound, model.ErrExists, model.ErrInvalid}
	switch {
	case !slices.ContainsFunc(refusals, func(kind error) bool { return errors.Is(err, kind) }):
		return nil
	case before != nil:
		return before
	}
	return after
}

// withLockPhrase puts the phrase on which Proxmox VE's clients retry into the status line of a lock conflict.
func withLockPhrase(err error, phrase string) error {
	if !errors.As(err, new(*api.GuestBusyError)) {
		return err
	}
	e := AsError(err)
	e.line = phrase + ": " + e.message
	return e
}
