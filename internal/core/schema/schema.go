package schema

import (
	"bytes"
	"compress/gzip"
	_ "embed" // for methods.txt.gz
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// Version is the Proxmox VE release that the schema is from.
const Version = "9.2"

//go:embed methods.txt.gz
var packed []byte

// API holds all methods. It is immutable and safe for concurrent use.
type API struct {
	Methods []*Method // sorted by path
	byName  map[string]*Method
}

// Method is one method of one path.
type Method struct {
	// Name is the method and its path: "GET /nodes/{node}/qemu".
	Name string
	// Permissions is the permission check as JSON; "null" allows only root.
	Permissions string
	// NoToken refuses API tokens, regardless of their privileges.
	NoToken bool
	Params  []*Param
}

// Load decompresses and parses the schema. That takes about 3 ms of CPU time, so call it once.
func Load() *API {
	zip, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		panic("parse the embedded schema: " + err.Error()) // generated and tested
	}
	text, err := io.ReadAll(zip)
	if err != nil {
		panic("parse the embedded schema: " + err.Error())
	}
	api, err := parse(string(text))
	if err != nil {
		panic("parse the embedded schema: " + err.Error())
	}
	return api
}

// Method returns the named method, or nil if Proxmox VE has none.
func (a *API) Method(name string) *Method { return a.byName[name] }

// Find returns the method that matches a request, or nil if Proxmox VE has none. It is a linear search.
func (a *API) Find(method string, path []string) *Method {
	var best *Method
	fewest := len(path) + 1
	for _, m := range a.Methods {
		verb, pattern, _ := strings.Cut(m.Name, " ")
		if verb != method {
			continue
		}
		if variables, ok := matches(strings.Split(pattern, "/")[1:], path); ok && variables < fewest {
			best, fewest = m, variables
		}
	}
	return best
}

// matches matches path against pattern and counts the variable segments. A final {volume} matches the rest of the path.
func matches(pattern, path []string) (variables int, ok bool) {
	for i, segment := range pattern {
		switch {
		case i >= len(path):
			return 0, false
		case segment == "{volume}" && i == len(pattern)-1:
			return variables + 1, true
		case strings.HasPrefix(segment, "{"):
			variables++
		case segment != path[i]:
			return 0, false
		}
	}
	return variables, len(path) == len(pattern)
}

// Param returns a parameter's definition, or nil if the method has none of that name. net0 is described by net[n].
func (m *Method) Param(name string) *Param {
	for _, p := range m.Params {
		if p.Name == name {
			return p
		}
	}
	base := strings.TrimRight(name, "0123456789")
	number := name[len(base):]
	if number == "" || number != "0" && number[0] == '0' {
		return nil
	}
	for _, p := range m.Params {
		if family, ok := strings.CutSuffix(p.Name, "[n]"); ok && family == base {
			return p
		}
	}
	return nil
}

// parser interns equal definitions: only a third of the parameters are distinct.
type parser struct {
	params   map[string]*Param
	patterns map[string]func() *regexp.Regexp
}

// parse reads one line for each method, followed by a tab-indented line for each parameter.
func parse(text string) (*API, error) {
	api := &API{byName: map[string]*Method{}}
	p := parser{params: map[string]*Param{}, patterns: map[string]func() *regexp.Regexp{}}
	for line := range strings.Lines(text) {
		line = strings.TrimSuffix(line, "\n")
		if param, ok := strings.CutPrefix(line, "\t"); ok && len(api.Methods) > 0 {
			known, err := p.param(param)
			if err != nil {
				return nil, err
			}
			m := api.Methods[len(api.Methods)-1]
			m.Params = append(m.Params, known)
			continue
		}
		name, permissions, ok := strings.Cut(line, "\t")
		if !ok {
			return nil, fmt.Errorf("invalid method line %q", line)
		}
		m := &Method{Name: name}
		m.Permissions, m.NoToken = strings.CutPrefix(permissions, "no-token ")
		api.Methods = append(api.Methods, m)
		api.byName[name] = m
	}
	return api, nil
}

// param reads a tab-separated name, type and attributes. A "?" after the name marks the parameter as optional.
func (p parser) param(line string) (*Param, error) {
	if known := p.params[line]; known != nil {
		return known, nil
	}
	fields := strings.Split(line, "\t")
	if len(fields) < 2 {
		return nil, fmt.Errorf("invalid parameter line %q", line)
	}
	out := &Param{}
	out.Name, out.Optional = strings.CutSuffix(fields[0], "?")
	kind, list := strings.CutPrefix(fields[1], "[]")
	out.List, out.kind = list, kind
	if !slices.Contains([]string{"string", "integer", "number", "boolean"}, kind) {
		return nil, fmt.Errorf("unknown type in line %q", line)
	}
	for _, attr := range fields[2:] {
		if err := p.attribute(out, attr); err != nil {
			return nil, fmt.Errorf("%q: %w", line, err)
		}
	}
	p.params[line] = out
	return out, nil
}

func (p parser) attribute(to *Param, attr string) error {
	key, value, _ := strings.Cut(attr, "=")
	var err error
	switch key {
	case "default":
		to.Default, to.HasDefault = value, true
	case "enum":
		to.enum = strings.Fields(value)
	case "format":
		to.format, to.formatList = strings.CutSuffix(value, "-list")
	case "length":
		to.length, err = strconv.Atoi(value)
	case "max":
		to.max, err = bound(value)
	case "min":
		to.min, err = bound(value)
	case "pattern":
		if p.patterns[value] == nil {
			p.patterns[value] = sync.OnceValue(func() *regexp.Regexp {
				return regexp.MustCompile("^(?:" + value + ")$")
			})
		}
		to.pattern = p.patterns[value]
	case "requires":
		to.Requires = value
	default:
		err = fmt.Errorf("unknown attribute %q", key)
	}
	return err
}
