package api

import (
	"fmt"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// GuestOperation is an operation that holds a guest's lock on this node.
type GuestOperation struct {
	What string
	// Migration is set while the guest migrates away from this node, in which case waiting for the lock is pointless.
	Migration bool
	// Done is closed when the lock is released.
	Done <-chan struct{}
}

// GuestLocks reports the operations in progress on this node's guests.
type GuestLocks interface {
	// Operation returns nil if the guest's lock is free.
	Operation(id model.VMID) *GuestOperation
}

// GuestBusyError reports that another operation holds a guest's lock. It wraps model.ErrBusy.
type GuestBusyError struct {
	VMID model.VMID
	GuestOperation
}

func (e *GuestBusyError) Error() string {
	if strings.HasSuffix(e.What, "mount") {
		return fmt.Sprintf("CT is locked (mounted); unmount it with `sauh ct unmount %s`", e.VMID)
	}
	text := fmt.Sprintf("guest %s is busy (%s); wait for the operation to finish", e.VMID, e.What)
	if e.What == "backup" { // it may take hours
		text += ", or find it with `sauh task list` and stop it with `sauh task cancel`"
	}
	return text
}

func (e *GuestBusyError) Unwrap() error { return model.ErrBusy }

// PartlyAppliedError is the failure of a request that has already changed something, and must therefore not be retried.
type PartlyAppliedError struct{ error }

// Unwrap returns the cause.
func (e PartlyAppliedError) Unwrap() error { return e.error }

// PartlyApplied marks an error as a [PartlyAppliedError]. It returns nil for nil.
func PartlyApplied(err error) error {
	if err == nil {
		return nil
	}
	return PartlyAppliedError{err}
}
