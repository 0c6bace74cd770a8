package api

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/schema"
)

// Coverage says what of Proxmox VE's API there is.
type Coverage struct {
	Version string          `json:"version"` // of the Proxmox VE whose API is compared with
	Built   []CoveredMethod `json:"built"`
	Missing []CoveredMethod `json:"missing"`
}

// CoveredMethod is one method of one path.
type CoveredMethod struct {
	Method string `json:"method"`
	Path   string `json:"path"`
	// Lacks are parameters of Proxmox VE that only their default is accepted of, More those that Sauh has beyond it. Both are for what is built.
	Lacks []string `json:"lacks,omitempty"`
	More  []string `json:"more,omitempty"`
}

func (s *server) coverageRoutes() []route {
	return []route{
		here("GET /sauh/coverage", func(context.Context, *call) (any, error) { return coverage(s.schema, s.routes), nil }),
	}
}

// coverage compares the schema, whose order it keeps, with the routes.
func coverage(all *schema.API, routes []route) Coverage {
	built := map[*schema.Method]*route{}
	for i := range routes {
		built[routes[i].params.method] = &routes[i]
	}
	c := Coverage{Version: schema.Version, Built: []CoveredMethod{}, Missing: []CoveredMethod{}}
	for _, m := range all.Methods {
		method, path, _ := strings.Cut(m.Name, " ")
		one := CoveredMethod{Method: method, Path: path}
		if rt := built[m]; rt != nil {
			one.Lacks, one.More = rt.params.differences()
			c.Built = append(c.Built, one)
		} else {
			c.Missing = append(c.Missing, one)
		}
	}
	return c
}

// differences names the parameters that only one of Proxmox VE and Sauh has.
func (sp spec) differences() (lacks, more []string) {
	for _, p := range sp.method.Params {
		// The first of a family of devices stands for all of them.
		if own, ok := sp.find(strings.Replace(p.Name, "[n]", "0", 1)); !ok || own.refused {
			lacks = append(lacks, p.Name)
		}
	}
	own := map[string]bool{}
	for _, p := range sp.params {
		if sp.method.Param(p.name) == nil {
			own[p.name] = true
		}
	}
	return lacks, slices.Sorted(maps.Keys(own))
}

// notImplemented begins with Proxmox VE's words, and names the method if there it is one.
func (s *server) notImplemented(method string, path []string) error {
	e := errorf(http.StatusNotImplemented, "Method '%s /%s' not implemented", method, joinPath(path))
	if m := s.schema.Find(method, path); m != nil {
		e.message += ": Sauh does not have Proxmox VE's " + m.Name + " yet"
	}
	return e
}
