package pve

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/schema"
)

// pveVerbs returns pvesh's names for the HTTP methods, in the order of its listings.
func pveVerbs() [][2]string {
	return [][2]string{
		{"get", http.MethodGet}, {"set", http.MethodPut}, {"create", http.MethodPost}, {"delete", http.MethodDelete},
	}
}

// pveshPath is the name of the first argument.
const pveshPath = "API_PATH"

func pveshCommand(env *command.Env) *cobra.Command {
	list := []pveCommand{
		{
			name: "ls", args: "API_PATH", do: pveshList, short: "List the children of an API path and their methods",
			example: "/nodes",
		},
		{
			name: "usage", args: "API_PATH", do: pveshUsage, short: "Show the parameters of an API path",
			example: "/nodes/n1/qemu --command create",
		},
	}
	for _, verb := range pveVerbs() {
		method := verb[1]
		list = append(list, pveCommand{
			name: verb[0], args: pveshPath, call: method + " " + pveshPath, do: func(r *pveRun) error {
				return pveshCall(r, method)
			},
			short: map[string]string{
				"get": "Send a GET request", "set": "Send a PUT request", "create": "Send a POST request",
				"delete": "Send a DELETE request",
			}[verb[0]],
			example: map[string]string{
				"get":    "/cluster/resources --type vm --output-format json",
				"set":    "/nodes/n1/qemu/100/config --cores 2",
				"create": "/nodes/n1/qemu/100/status/start", "delete": "/nodes/n1/qemu/100 --purge",
			}[verb[0]],
		})
	}
	return pveProgram(env, "pvesh", "Send API requests (Proxmox VE-compatible)", "get /nodes", list)
}

// requestedPath extracts the API path from the parameters. It is not named "path", because some methods have a
// parameter of that name.
func (r *pveRun) requestedPath() ([]string, error) {
	path := r.params.Get("api_path")
	r.params.Del("api_path")
	if strings.ContainsAny(path, "?#") {
		return nil, command.UsageError(r.cmd,
			"invalid path %q: use a path such as /nodes, followed by --NAME VALUE parameters", path)
	}
	return command.PathSegments(path), nil
}

// pveshCall calls a method. Like Proxmox VE's pvesh, it waits for a resulting task and then prints its ID.
func pveshCall(r *pveRun, method string) error {
	format, err := r.format()
	if err != nil {
		return err
	}
	path, err := r.requestedPath()
	if err != nil {
		return err
	}
	data, err := r.c.Request(r.ctx, method, "/"+strings.Join(path, "/"), r.params)
	if err != nil {
		return err
	}
	if err := r.wait(data); err != nil {
		return err
	}
	return format.printAny(r.env, data)
}

// printAny prints any response: a list as a table of all its fields, an object as a table of keys and values, and a
// string unchanged.
func (p *pveFormat) printAny(env *command.Env, data json.RawMessage) error {
	if len(data) == 0 || string(data) == "null" || p.quiet == "1" {
		return nil
	}
	var v any
	dec := json.NewDecoder(bytes.NewReader(data))
	dec.UseNumber()
	if err := dec.Decode(&v); err != nil {
		return err
	}
	switch {
	case p.format == "json":
		return writeCompact(env, v)
	case p.format == "json-pretty":
		return pretty(env.Stdout, v)
	case p.format == "yaml":
		return output.YAML(env.Stdout, v)
	}
	switch v := v.(type) {
	case map[string]any:
		var rows []map[string]any
		for key, value := range v {
			rows = append(rows, map[string]any{"key": key, "value": cellText(value)})
		}
		return p.print(env, rows, []string{"key", "value"})
	case []any:
		return p.printList(env, v)
	}
	env.Say("%s", text(v))
	return nil
}

func writeCompact(env *command.Env, v any) error {
	enc := json.NewEncoder(env.Stdout)
	enc.SetEscapeHTML(false)
	return enc.Encode(v)
}

func (p *pveFormat) printList(env *command.Env, list []any) error {
	keys, rows := map[string]bool{}, []map[string]any{}
	for _, one := range list {
		row, ok := one.(map[string]any)
		if !ok {
			env.Say("%s", cellText(one))
			continue
		}
		for key := range row {
			keys[key], row[key] = true, cellText(row[key])
		}
		rows = append(rows, row)
	}
	return p.print(env, rows, slices.Sorted(maps.Keys(keys)))
}

// cellText formats a scalar as text, and a list or an object as JSON.
func cellText(v any) string {
	switch v.(type) {
	case map[string]any, []any:
		b, err := json.Marshal(v)
		if err != nil {
			panic(err) // it was read from JSON
		}
		return string(b)
	}
	return text(v)
}

// implementedMethods returns the API methods that the server implements, as patterns: {"GET", "nodes", "{node}"}.
func (r *pveRun) implementedMethods() ([][]string, error) {
	data, err := r.c.Request(r.ctx, http.MethodGet, "/sauh/coverage", nil)
	if err != nil {
		return nil, err
	}
	var c api.Coverage
	if err := json.Unmarshal(data, &c); err != nil {
		return nil, err
	}
	var out [][]string
	for _, m := range c.Built {
		out = append(out, append([]string{m.Method}, command.PathSegments(m.Path)...))
	}
	return out, nil
}

// hasPathPrefix reports whether a pattern begins with a path. A {variable} matches any segment.
func hasPathPrefix(pattern, path []string) bool {
	if len(pattern) < len(path) {
		return false
	}
	for i, segment := range path {
		if pattern[i] != segment && !strings.HasPrefix(pattern[i], "{") {
			return false
		}
	}
	return true
}

// pveshList lists the children of a path, each with flags: D has children, r supports get, w set, c create, and d
// delete.
func pveshList(r *pveRun) error {
	path, err := r.requestedPath()
	if err != nil {
		return err
	}
	all, err := r.implementedMethods()
	if err != nil {
		return err
	}
	methods := map[string]string{}
	known := false
	for _, m := range all {
		if !hasPathPrefix(m[1:], path) {
			continue
		}
		known = true
		if len(m)-1 == len(path) {
			continue
		}
		child := m[1+len(path)]
		if len(m)-1 > len(path)+1 {
			methods[child] += "D"
		} else {
			methods[child] += m[0]
		}
	}
	if !known {
		return fmt.Errorf("path /%s does not exist; run 'pvesh ls /' to list the top level", strings.Join(path, "/"))
	}
	for _, child := range slices.Sorted(maps.Keys(methods)) {
		names := []string{child}
		if name, isVariable := strings.CutPrefix(child, "{"); isVariable {
			if names, err = r.children(path, strings.TrimSuffix(name, "}")); err != nil {
				return err
			}
		}
		for _, name := range names {
			r.env.Say("%s        %s", methodFlags(methods[child]), name)
		}
	}
	return nil
}

func methodFlags(methods string) string {
	var out strings.Builder
	for _, a := range [][2]string{
		{"D", "D"}, {http.MethodGet, "r"}, {http.MethodPut, "w"}, {http.MethodPost, "c"}, {http.MethodDelete, "d"},
	} {
		if strings.Contains(methods, a[0]) {
			out.WriteString(a[1])
		} else {
			out.WriteString("-")
		}
	}
	return out.String()
}

// children returns the values of a path variable, taken from the rows that the path itself returns.
func (r *pveRun) children(path []string, variable string) ([]string, error) {
	data, err := r.c.Request(r.ctx, http.MethodGet, "/"+strings.Join(path, "/"), nil)
	if err != nil {
		return nil, err
	}
	rows, err := pveRows(data)
	if err != nil {
		return nil, nil // the response is not a list
	}
	var names []string
	for _, row := range rows {
		for _, key := range []string{variable, "name", "id"} {
			if row[key] != nil {
				names = append(names, text(row[key]))
				break
			}
		}
	}
	slices.Sort(names)
	return names, nil
}

// pveshUsage prints Proxmox VE's schema for the parameters that Sauh accepts.
func pveshUsage(r *pveRun) error {
	only := r.params.Get("command")
	if err := r.checkOptions("api_path", "command", "verbose", "returns"); err != nil {
		return err
	}
	path, err := r.requestedPath()
	if err != nil {
		return err
	}
	all, err := r.implementedMethods()
	if err != nil {
		return err
	}
	known, found := schema.Load(), false
	for _, verb := range pveVerbs() {
		m := known.Find(verb[1], path)
		if m == nil || only != "" && only != verb[0] || !slices.ContainsFunc(all, func(b []string) bool {
			return strings.Join(b, "/") == strings.Replace(m.Name, " ", "", 1)
		}) {
			continue
		}
		if found {
			r.env.Say("")
		}
		found = true
		r.env.Say("USAGE: pvesh %s /%s [OPTIONS]", verb[0], strings.Join(path, "/"))
		for _, p := range m.Params {
			if !strings.Contains(m.Name, "{"+p.Name+"}") {
				r.env.Say("  --%-24s %s", p.Name, p.Describe())
			}
		}
	}
	if !found {
		return fmt.Errorf("no such method at /%s; run 'pvesh ls' to list the available methods",
			strings.Join(path, "/"))
	}
	return nil
}
