package guest

import (
	"errors"

	"sauh.dev/sauh/internal/core/model"
)

// ErrStoppedAtStart means that a guest's process was killed before the guest ran.
var ErrStoppedAtStart = errors.New("the guest was stopped")

// LockedError marks a start that another holder of the image's lock prevented.
type LockedError struct{ Err error }

func (e *LockedError) Error() string { return e.Err.Error() }

func (e *LockedError) Unwrap() error { return e.Err }

// ConfigLockedError marks a start that the lock in the guest's file prevented.
type ConfigLockedError struct{ Err error }

func (e *ConfigLockedError) Error() string { return e.Err.Error() }

func (e *ConfigLockedError) Unwrap() error { return e.Err }

// NotReadyError marks what failed for the node's sake, whatever the guest: it is repeated and not counted.
type NotReadyError struct{ Err error }

func (e *NotReadyError) Error() string { return e.Err.Error() }

func (e *NotReadyError) Unwrap() error { return e.Err }

// NotReady marks an error of the guard: it does not answer, the lease is too short for it, the watchdog is not armed yet.
func NotReady(err error) error {
	if errors.Is(err, model.ErrUnavailable) {
		return &NotReadyError{err}
	}
	return err
}
