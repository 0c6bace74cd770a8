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

// longestTold is how much the log has of one parameter.
const longestTold = 200

// LogsValue reports whether the audit log may contain the value of the parameter. It has neither those marked [Secret]
// nor free text, in which users may have noted a password.
func (rt *Route) LogsValue(name string) bool {
	p, _ := rt.Params.find(name)
	return !p.secret && !slices.Contains([]string{"comment", "description", "notes"}, name)
}

// Audit logs the user, the request and its result. Only streaming GET routes call it; the server logs all changes.
func (c *Call) Audit(r *http.Request, err error) {
	result := "OK"
	if err != nil {
		result = AsError(err).Phrase()
	}
	c.server.log.Info("audit", "user", c.asker(err), "from", c.From, "method", r.Method, "path", limits.Shorten(r.URL.Path), "result", result, slog.GroupAttrs("with", c.LogAttrs...))
}

// asker is "" for who has shown nothing that is valid.
func (c *Call) asker(err error) string {
	var e *Error
	switch {
	case c.Who != nil:
		return c.Who.ID()
	case errors.As(err, &e):
		return e.by
	}
	return c.LoggedIn
}

// tell is what the log has of a request's parameters besides those of its path: their values, and the names of those whose values it must not have. Who need not
// log in may have put a secret anywhere, and so may who misspells a name.
func (rt *Route) tell(a Args, vars map[string]string) []slog.Attr {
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
		case len(value) > longestTold:
			value = strings.ToValidUTF8(value[:longestTold], "") + "…"
		}
		out = append(out, slog.String(name, value))
	}
	if hidden != nil {
		out = append(out, slog.String("hidden", strings.Join(hidden, ",")))
	}
	return out
}
