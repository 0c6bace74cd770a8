package rest

import (
	"errors"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/limits"
)

// maxLoggedValue bounds a parameter's value in the audit log, in bytes.
const maxLoggedValue = 200

// LogsValue reports whether the audit log may contain the parameter's value. It omits [Secret] parameters and free
// text, where users may have written a password.
func (rt *Route) LogsValue(name string) bool {
	p, _ := rt.Params.find(name)
	return !p.secret && !slices.Contains([]string{"comment", "description", "notes"}, name)
}

// Audit logs the user, the request and its result, and adds them to the audit trail. Only streaming GET routes call it;
// the server logs all changes.
func (c *Call) Audit(r *http.Request, err error) {
	result := "OK"
	if err != nil {
		result = AsError(err).Phrase()
	}
	c.server.log.Info("audit", "user", c.auditUser(err), "from", c.From, "method", r.Method, "path",
		limits.Shorten(r.URL.Path), "result", result, slog.GroupAttrs("with", c.LogAttrs...))
	c.record(r, err)
}

// auditUser returns the user to log, or "" if the client presented no valid credentials.
func (c *Call) auditUser(err error) string {
	var e *Error
	switch {
	case c.Caller != nil:
		return c.Caller.ID()
	case errors.As(err, &e):
		return e.user
	}
	return c.LoggedIn
}

// auditAttrs returns a request's parameters for the audit log, except for those in its path. Sensitive parameters are
// only named. Unknown parameters, and all parameters of routes that need no login, are omitted because they may contain
// a misplaced secret.
func (rt *Route) auditAttrs(a Args, vars map[string]string) []slog.Attr {
	if (rt.Permission.Check == access.Anybody{}) {
		return nil
	}
	var out []slog.Attr
	var hidden []string
	for _, name := range slices.Sorted(maps.Keys(a)) {
		value := a[name]
		_, inPath := vars[name]
		_, known := rt.Params.find(name)
		switch {
		case inPath || !known:
			continue
		case !rt.LogsValue(name):
			hidden = append(hidden, name)
			continue
		case len(value) > maxLoggedValue:
			value = strings.ToValidUTF8(value[:maxLoggedValue], "") + "…"
		}
		out = append(out, slog.String(name, value))
	}
	if hidden != nil {
		out = append(out, slog.String("hidden", strings.Join(hidden, ",")))
	}
	return out
}
