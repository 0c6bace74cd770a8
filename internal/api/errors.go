package api

import (
	"errors"

	"sauh.dev/sauh/internal/core/model"
)

// KindHeader carries the kind of an error, so that Sauh's own client can tell one
// status 500 from another. Its values are those of [KindOf].
const KindHeader = "Sauh-Error"

// WarningHeader carries a warning about a successful request, percent-encoded except for spaces. It can be repeated.
const WarningHeader = "Sauh-Warning"

// StatusUnreachable is the HTTP status for a request whose target node does not respond, as in Proxmox VE.
const StatusUnreachable = 595

// KindOf returns the KindHeader value for the core/model sentinel that err wraps, or "" if it wraps none.
func KindOf(err error) string {
	for _, k := range kinds() {
		if errors.Is(err, k.err) {
			return k.name
		}
	}
	return ""
}

// ErrorOfKind is the inverse of KindOf; nil for an unknown name.
func ErrorOfKind(name string) error {
	for _, k := range kinds() {
		if k.name == name {
			return k.err
		}
	}
	return nil
}

type kind struct {
	name string
	err  error
}

func kinds() []kind {
	return []kind{
		{"invalid", model.ErrInvalid},
		{"not-found", model.ErrNotFound},
		{"exists", model.ErrExists},
		{"no-quorum", model.ErrNoQuorum},
		{"conflict", model.ErrConflict},
		{"busy", model.ErrBusy},
		{"forbidden", model.ErrForbidden},
		{"unavailable", model.ErrUnavailable},
	}
}
