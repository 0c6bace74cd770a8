package guest

import (
	"errors"

	"sauh.dev/sauh/internal/core/model"
)

// ErrStoppedAtStart means that a guest's process was killed before the guest ran.
var ErrStoppedAtStart = errors.New("the guest was stopped")

// LockedError means that a start failed because another process holds an image's lock.
type LockedError struct{ Err error }

func (e *LockedError) Error() string { return e.Err.Error() }

func (e *LockedError) Unwrap() error { return e.Err }

// ConfigLockedError means that a start failed because the guest's configuration is locked.
type ConfigLockedError struct{ Err error }

func (e *ConfigLockedError) Error() string { return e.Err.Error() }

func (e *ConfigLockedError) Unwrap() error { return e.Err }

// NotReadyError marks a failure that is caused by the node, not the guest. HA retries it without counting an attempt.
type NotReadyError struct{ Err error }

func (e *NotReadyError) Error() string { return e.Err.Error() }

func (e *NotReadyError) Unwrap() error { return e.Err }

// NotReady wraps model.ErrUnavailable in a NotReadyError, and returns other errors unchanged. A call to the guard (the
// node's self-fencing daemon) fails with that error if the guard does not respond, the node's lease is about to expire,
// or the watchdog is not armed yet.
func NotReady(err error) error {
	if errors.Is(err, model.ErrUnavailable) {
		return &NotReadyError{err}
	}
	return err
}
