package server

import (
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
)

// ConsoleLoginTimeout returns options that shorten only the time a console's client has to log in.
func ConsoleLoginTimeout(d time.Duration) Options { return Options{consoleLoginTimeout: d} }

// ConsoleCheckInterval returns options that shorten only the interval between permission checks of an open console.
func ConsoleCheckInterval(d time.Duration) Options { return Options{consoleCheckInterval: d} }

// StopLoginClock makes the delay after failed logins last for the whole test, however slow the machine is.
func StopLoginClock(o Options) Options {
	now := time.Now()
	o.loginClock = func() time.Time { return now }
	return o
}

// AllRoutes returns the routes of the table, without a backend.
func AllRoutes() []rest.Route { return allRoutes() }

func allRoutes() []rest.Route {
	routes, _ := table(Backend{}, Options{}.withDefaults())
	return routes.Routes
}

// AuditedParameters lists the parameters of all changing routes, by whether the audit log has their values.
func AuditedParameters() string {
	logged, hidden := map[string]bool{}, map[string]bool{}
	for _, rt := range allRoutes() {
		for _, p := range rt.Params.Params {
			switch {
			case rt.Method == http.MethodGet || rt.Permission.Check == access.Anybody{}:
			case rt.LogsValue(p.Name):
				logged[p.Name] = true
			default:
				hidden[p.Name] = true
			}
		}
	}
	list := func(set map[string]bool) string { return strings.Join(slices.Sorted(maps.Keys(set)), "\n") }
	return "logged with their values, like all guest options except cipassword and description:\n\n" + list(logged) +
		"\n\nlogged by name only:\n\n" + list(hidden) + "\n"
}

// Requirement is what a route requires of its caller.
type Requirement struct {
	Schema      string   // the check in Proxmox VE's schema as JSON; "" for Sauh's own routes
	Own         []string // privileges that Sauh requires instead, or RootOnly or LoggedIn
	Conditional bool     // a further check depends on the parameters
}

// The values of Own that are not privileges.
const (
	RootOnly = "root"
	LoggedIn = "all"
)

// RequirementsByRoute returns the requirements of all routes by pattern.
func RequirementsByRoute() map[string]Requirement {
	own, out := ownChecks(), map[string]Requirement{}
	for _, rt := range allRoutes() {
		a := Requirement{Conditional: rt.Condition != nil}
		if rt.Params.Method != nil {
			a.Schema = rt.Params.Method.Permissions
		}
		switch c := own[rt.Pattern()].(type) {
		case access.Needs:
			a.Own = c.Privileges
		case access.AnyOf: // the other alternatives depend on a parameter
			a.Own = c[0].(access.Needs).Privileges
		case access.Anybody:
			a.Schema = `{"user":"world"}`
		case access.LoggedIn:
			a.Own = []string{LoggedIn}
		case access.RootOnly:
			a.Own = []string{RootOnly}
		}
		out[rt.Pattern()] = a
	}
	return out
}
