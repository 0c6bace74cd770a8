package agent

import (
	"errors"

	"sauh.dev/sauh/internal/core/model"
)

// lockedError marks a start that another holder of the image's lock prevented.
type lockedError struct{ Err error }

func (e *lockedError) Error() string { return e.Err.Error() }
func (e *lockedError) Unwrap() error { return e.Err }

// configLockedError marks a start that the lock in the guest's file prevented.
type configLockedError struct{ Err error }

func (e *configLockedError) Error() string { return e.Err.Error() }
func (e *configLockedError) Unwrap() error { return e.Err }

// unreadyError marks what failed for the node's sake, whatever the guest: it is repeated and not counted.
type unreadyError struct{ Err error }

func (e *unreadyError) Error() string { return e.Err.Error() }
func (e *unreadyError) Unwrap() error { return e.Err }

// unready marks an error of the guard: it does not answer, the lease is too short for it, the watchdog is not armed yet.
func unready(err error) error {
	if errors.Is(err, model.ErrUnavailable) {
		return &unreadyError{err}
	}
	return err
}
