package rest

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/schema"
)

// ServeCoverage answers with the methods of the Proxmox VE API that the server does and does not implement.
func ServeCoverage(_ context.Context, c *Call) (any, error) {
	return coverage(c.server.table.schema, c.server.table.Routes), nil
}

// coverage compares the schema, whose order it keeps, with the routes.
func coverage(all *schema.API, routes []Route) api.Coverage {
	implemented := map[*schema.Method]*Route{}
	for i := range routes {
		implemented[routes[i].Params.Method] = &routes[i]
	}
	c := api.Coverage{Version: schema.Version, Built: []api.CoveredMethod{}, Missing: []api.CoveredMethod{}}
	for _, m := range all.Methods {
		method, path, _ := strings.Cut(m.Name, " ")
		covered := api.CoveredMethod{Method: method, Path: path}
		if rt := implemented[m]; rt != nil {
			covered.Unsupported, covered.Extra = rt.Params.differences()
			c.Built = append(c.Built, covered)
		} else {
			c.Missing = append(c.Missing, covered)
		}
	}
	return c
}

// differences names the parameters that only one of Proxmox VE and Sauh has.
func (sp Spec) differences() (unsupported, more []string) {
	for _, p := range sp.Method.Params {
		// The first key of a numbered family represents all of them.
		if sauhParam, ok := sp.find(strings.Replace(p.Name, "[n]", "0", 1)); !ok || sauhParam.unsupported {
			unsupported = append(unsupported, p.Name)
		}
	}
	sauhOnly := map[string]bool{}
	for _, p := range sp.Params {
		if sp.Method.Param(p.Name) == nil {
			sauhOnly[p.Name] = true
		}
	}
	return unsupported, slices.Sorted(maps.Keys(sauhOnly))
}

// notImplemented starts with Proxmox VE's message, and names the method if Proxmox VE has it.
func (s *Server) notImplemented(method string, path []string) error {
	e := Errorf(http.StatusNotImplemented, "Method '%s /%s' not implemented", method, joinPath(path))
	switch m := s.table.schema.Find(method, path); {
	case m == nil:
	case m.Name == "POST /nodes/{node}/spiceshell":
		e.message += ": Sauh has no SPICE server for a node's shell; use termproxy or vncshell instead"
	default:
		e.message += ": Sauh does not support the Proxmox VE method " + m.Name + " yet"
	}
	return e
}
