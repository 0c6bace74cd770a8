package rest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/limits"
	"sauh.dev/sauh/internal/core/model"
)

// noQuorumText starts with Proxmox VE's message.
const noQuorumText = "cluster not ready - no quorum? Nothing can be changed until more than half of the votes are " +
	"online; see 'sauh cluster status', or 'sauh cluster recover --help' if most nodes are lost for good"

// badParams is the message of every error that has its details in `errors`.
const badParams = "Parameter verification failed."

// Error is an error with its HTTP status and response body.
type Error struct {
	status  int
	message string
	line    string            // overrides message in the status line, where clients look for Proxmox VE's wording
	errors  map[string]string // by parameter name
	Kind    string            // see KindOf
	noBody  bool              // send only the status line, as Proxmox VE does for ticket errors
	user    string            // for the audit log: the user whose ticket was refused
}

func (e *Error) Error() string { return e.message }

// Is reports whether target is e's sentinel.
func (e *Error) Is(target error) bool { return e.Kind != "" && api.ErrorOfKind(e.Kind) == target }

// Phrase returns the reason phrase for the status line: one line without control characters.
func (e *Error) Phrase() string {
	line, _, _ := strings.Cut(cmp.Or(e.line, e.message), "\n")
	line = limits.CutMiddle(limits.Shorten(line), maxPhrase)
	clean := strings.Map(func(r rune) rune {
		if r < ' ' || r == 0x7f {
			return ' '
		}
		return r
	}, line)
	return strings.TrimSpace(clean)
}

// body is empty for an unreachable node, as in Proxmox VE: some libraries treat any JSON with that status as a response
// without data.
func (e *Error) body() []byte {
	if e.noBody || e.status == api.StatusUnreachable {
		return nil
	}
	return e.bodyWith(map[string]any{})
}

// extjsBody returns the body for /api2/extjs, where the status line is always 200.
func (e *Error) extjsBody() []byte {
	return e.bodyWith(map[string]any{"success": 0, "status": e.status})
}

func (e *Error) bodyWith(m map[string]any) []byte {
	m["data"], m["message"] = nil, limits.Shorten(strings.TrimRight(e.message, "\n"))+"\n"
	if len(e.errors) > 0 {
		shown := map[string]string{}
		for _, name := range slices.Sorted(maps.Keys(e.errors))[:min(len(e.errors), maxParamErrors)] {
			shown[limits.Shorten(name)] = limits.Shorten(e.errors[name])
		}
		m["errors"] = shown
	}
	b, err := Marshal(m)
	if err != nil { // strings always marshal
		panic(err)
	}
	return b
}

// Errorf returns an error with the given HTTP status.
func Errorf(status int, format string, args ...any) *Error {
	return &Error{status: status, message: fmt.Sprintf(format, args...)}
}

// NotFoundf returns an error for a missing object. Its status is 500, as in Proxmox VE.
func NotFoundf(format string, args ...any) *Error {
	e := Errorf(http.StatusInternalServerError, format, args...)
	e.Kind = api.KindOf(model.ErrNotFound)
	return e
}

// InvalidParams returns a 400 error with one message for each parameter.
func InvalidParams(errs map[string]string) *Error {
	return &Error{status: http.StatusBadRequest, message: badParams, errors: errs, Kind: api.KindOf(model.ErrInvalid)}
}

// InvalidParam returns a 400 error for one parameter.
func InvalidParam(name, format string, args ...any) *Error {
	return InvalidParams(map[string]string{name: fmt.Sprintf(format, args...)})
}

// AsError converts a backend error to its wire form.
func AsError(err error) *Error {
	if e, ok := errors.AsType[*Error](err); ok {
		return e
	}
	if inv, ok := errors.AsType[*model.InvalidError](err); ok {
		return fromInvalid(inv)
	}
	out := Errorf(http.StatusInternalServerError, "%s", err.Error())
	out.Kind = api.KindOf(err)
	switch {
	case errors.Is(err, model.ErrInvalid):
		out.status = http.StatusBadRequest
	case errors.Is(err, model.ErrForbidden):
		out.status = http.StatusForbidden
	case errors.Is(err, model.ErrNoQuorum):
		out.message = noQuorumText
	case errors.Is(err, context.DeadlineExceeded):
		out.message = "got timeout: " + err.Error()
	}
	return out
}

func fromInvalid(inv *model.InvalidError) *Error {
	name, msg := inv.Param, inv.Msg
	if name == "" {
		e := Errorf(http.StatusBadRequest, "%s", msg)
		e.Kind = api.KindOf(model.ErrInvalid)
		return e
	}
	if inv.Line > 0 {
		msg = fmt.Sprintf("line %d: %s", inv.Line, msg)
	}
	return InvalidParam(name, "%s", msg)
}
