package model

import (
	"errors"
	"fmt"
)

// Sentinel errors that callers branch on. Each is one class of error shown to users.
var (
	// ErrNotFound means that the named object does not exist.
	ErrNotFound = errors.New("does not exist")
	// ErrExists means that the name or ID is taken.
	ErrExists = errors.New("already exists")
	// ErrBusy means that the object is locked, running or migrating; retry later.
	ErrBusy = errors.New("busy")
	// ErrNoQuorum means that the store has no majority, so nothing can be written.
	ErrNoQuorum = errors.New("no quorum")
	// ErrUnavailable means that a node or storage does not respond.
	ErrUnavailable = errors.New("not available")
	// ErrConflict means that a concurrent change came first.
	ErrConflict = errors.New("changed by someone else")
	// ErrForbidden means that the caller lacks a required privilege.
	ErrForbidden = errors.New("not allowed")
	// ErrInvalid means that a parameter or configuration line is wrong; see InvalidError.
	ErrInvalid = errors.New("invalid")
)

// InvalidError names an invalid parameter and says what is allowed.
type InvalidError struct {
	Param string // name of the parameter or configuration key
	Line  int    // line in the configuration file, or 0
	Msg   string
}

func (e *InvalidError) Error() string {
	if e.Line > 0 {
		return fmt.Sprintf("line %d: %s: %s", e.Line, e.Param, e.Msg)
	}
	return e.Param + ": " + e.Msg
}

// Is makes errors.Is(err, ErrInvalid) true.
func (e *InvalidError) Is(target error) bool { return target == ErrInvalid }

// Invalidf builds an InvalidError.
func Invalidf(param, format string, args ...any) error {
	return &InvalidError{Param: param, Msg: fmt.Sprintf(format, args...)}
}

// kindError is a user-facing message that matches a sentinel.
type kindError struct {
	kind error
	msg  string
}

func (e *kindError) Error() string        { return e.msg }
func (e *kindError) Is(target error) bool { return target == e.kind }

// Errorf returns an error with exactly the formatted text, which errors.Is matches with the sentinel kind.
func Errorf(kind error, format string, args ...any) error {
	return &kindError{kind: kind, msg: fmt.Sprintf(format, args...)}
}

// kinds are the sentinels' names in messages between processes.
func kinds() map[string]error {
	return map[string]error{
		"not-found": ErrNotFound, "exists": ErrExists, "busy": ErrBusy, "no-quorum": ErrNoQuorum,
		"unavailable": ErrUnavailable, "conflict": ErrConflict, "forbidden": ErrForbidden, "invalid": ErrInvalid,
	}
}

// KindOf returns the wire name of the sentinel that err matches, or "".
func KindOf(err error) string {
	for name, kind := range kinds() {
		if errors.Is(err, kind) {
			return name
		}
	}
	return ""
}

// FromKind is the inverse of KindOf. If the name is unknown, the error matches no sentinel.
func FromKind(name, text string) error {
	if kind, ok := kinds()[name]; ok {
		return Errorf(kind, "%s", text)
	}
	return errors.New(text)
}
