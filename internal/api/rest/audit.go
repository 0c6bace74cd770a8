package api

import (
	"errors"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/access"
)

// longestTold is how much the log has of one parameter.
const longestTold = 200

// untold are the parameters whose values the log never has: secrets, and texts in which people may have put some.
func untold() []string {
	return []string{
		"password", "confirmation-password", "cipassword", "otp", "tfa-challenge", "totp", "value", "keys", "code", "vncticket", // how people log in
		"client-key", "key", "secret", // how machines do; also the keys that a guest is sent
		"command", "input-data", "url", "http_proxy", "config", "text", // may have a password in them
		"comment", "description",
	}
}

// tellable: the log may have the parameter's value.
func (rt *route) tellable(name string) bool {
	if name == "content" { // of a guest's file here, what a storage takes there
		return !strings.HasSuffix(rt.pattern(), "/agent/file-write")
	}
	return !slices.Contains(untold(), name)
}

// note writes down who changed what, or was not let, and how it ended.
func (s *server) note(c *call, r *http.Request, err error) {
	result := "OK"
	if err != nil {
		result = asAPIError(err).phrase()
	}
	s.log.Info("audit", "user", c.asker(err), "from", c.from, "method", r.Method, "path", r.URL.Path, "result", result, slog.GroupAttrs("with", c.told...))
}

// asker is "" for who has shown nothing that is valid.
func (c *call) asker(err error) string {
	var e *apiError
	switch {
	case c.who != nil:
		return c.who.ID()
	case errors.As(err, &e):
		return e.by
	}
	return c.loggedIn
}

// tell is what the log has of a request's parameters besides those of its path: their values, and the names of those whose values it must not have. Who need not
// log in may have put a secret anywhere, and so may who misspells a name.
func (rt *route) tell(a args, vars map[string]string) []slog.Attr {
	if (rt.needs.check == access.Anybody{}) {
		return nil
	}
	var out []slog.Attr
	var hidden []string
	for _, name := range slices.Sorted(maps.Keys(a)) {
		value := a[name]
		_, inPath := vars[name]
		_, known := rt.params.find(name)
		switch {
		case inPath || !known:
			continue
		case !rt.tellable(name):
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
