package api

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"mime"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf8"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/schema"
)

// paramKind is the type that a parameter must have.
type paramKind int

const (
	kindText paramKind = iota
	kindInt
	kindNumber
	kindBool
	// kindList keeps its elements apart: its value is a JSON array of strings.
	kindList
)

// param describes one parameter. The texts of refusals are those of Proxmox VE.
type param struct {
	name     string
	kind     paramKind
	required bool
	enum     []string
	min, max int64 // of integers
	most     int   // characters of a text; 0 for any number
	ours     bool
	refused  bool // see refused
}

// spec is what a route accepts; everything else is refused. What Proxmox VE says of a parameter holds besides what is said here.
type spec struct {
	params    []param
	guestKeys bool
	method    *schema.Method // nil for what is beyond Proxmox VE
}

func text(name string) param { return param{name: name} }
func flag(name string) param { return param{name: name, kind: kindBool} }
func oneOf(name string, enum ...string) param {
	return param{name: name, enum: enum}
}

func list(name string) param { return param{name: name, kind: kindList} }

// short is a text of at most so many characters.
func short(name string, most int) param { return param{name: name, most: most} }

func integer(name string, min, max int64) param {
	return param{name: name, kind: kindInt, min: min, max: max}
}
func count(name string) param { return integer(name, 0, math.MaxInt64) }
func vmidParam() param {
	return integer("vmid", int64(model.MinVMID), int64(model.MaxVMID))
}

// ours is a parameter of Proxmox VE that its schema does not decide: it may be left out here, or have other values, or the backend says better what is wrong.
func ours(p param) param {
	p.ours = true
	return p
}

// refused is a parameter of Proxmox VE that the route refuses with a sentence of its own, so that it counts as lacking.
func refused(p param) param {
	p.refused = true
	return p
}

func required(p param) param {
	p.required = true
	return p
}

// args are checked parameters: integers parse, booleans are "0" or "1".
type args map[string]string

func (a args) has(name string) bool { _, ok := a[name]; return ok }
func (a args) bool(name string) bool {
	return a[name] == "1"
}

func (a args) int(name string, def int64) int64 {
	n, err := strconv.ParseInt(a[name], 10, 64)
	if err != nil {
		return def
	}
	return n
}
func (a args) vmid() model.VMID { return model.VMID(a.int("vmid", 0)) }

// list gives the elements of a kindList.
func (a args) list(name string) []string {
	var out []string
	_ = json.Unmarshal([]byte(a[name]), &out) // joined made it
	return out
}

// readArgs collects the parameters of the path, the query and the body; they are not checked yet. A parameter that stands in two of
// them must have one value.
func readArgs(r *http.Request, vars map[string]string, sp spec) (args, error) {
	a := args{}
	for k, v := range vars {
		a[k] = v
	}
	query, err := parseForm(r.URL.RawQuery)
	if err != nil {
		return nil, err
	}
	delete(query, "_dc") // against caches of old browsers; means nothing
	body, err := readBody(r)
	if err != nil {
		return nil, err
	}
	for _, more := range []map[string][]string{query, body} {
		for k, values := range more {
			v, err := sp.joined(k, values)
			if err != nil {
				return nil, err
			}
			if old, twice := a[k]; twice && old != v {
				return nil, invalidParam(k, "duplicate parameter (already defined in URI) with conflicting values!")
			}
			a[k] = v
		}
	}
	for name, value := range a {
		// Rights are looked up by the text, so a number must have one alone: 100, and not +100 or 0100.
		if p, _ := sp.find(name); p.kind == kindInt {
			if n, err := strconv.ParseInt(value, 10, 64); err == nil {
				a[name] = strconv.FormatInt(n, 10)
			}
		}
	}
	return a, nil
}

// joined is a parameter that may have been given as several values: a list of them, or one text with commas where that is a list, too.
func (sp spec) joined(name string, values []string) (string, error) {
	if p, _ := sp.find(name); p.kind != kindList {
		if known := sp.known(name); known != nil && len(values) != 1 && !known.List && !known.TextList() {
			return "", invalidParam(name, "%s", known.WrongType())
		}
		return strings.Join(values, ","), nil
	}
	b, err := json.Marshal(values)
	if err != nil {
		panic(err) // strings always marshal
	}
	return string(b), nil
}

// known is what Proxmox VE says of a parameter, nil if that is nothing or does not hold here.
func (sp spec) known(name string) *schema.Param {
	if p, _ := sp.find(name); p.ours || sp.method == nil {
		return nil
	}
	if _, _, numbered := pveconf.SplitIndex(name); numbered && sp.guestKeys && !pveconf.Settable(name) {
		return nil // net99: the schema does not say how many there can be
	}
	return sp.method.Param(name)
}

func readBody(r *http.Request) (map[string][]string, error) {
	if r.Method == http.MethodGet || r.Method == http.MethodDelete {
		if r.ContentLength != 0 {
			return nil, errorf(http.StatusNotImplemented, "Unexpected content for method '%s'", r.Method)
		}
		return nil, nil
	}
	b, err := io.ReadAll(io.LimitReader(r.Body, maxBody+1))
	if err != nil {
		return nil, errorf(http.StatusBadRequest, "read the request's body: %v", err)
	}
	if len(b) > maxBody {
		return nil, errorf(http.StatusNotImplemented, "for data too large: the body of a request has at most %d KiB", maxBody>>10)
	}
	header := r.Header.Get("Content-Type")
	ctype, _, err := mime.ParseMediaType(header)
	switch {
	case header == "" || err == nil && ctype == "application/x-www-form-urlencoded":
		return parseForm(string(b))
	case err == nil && ctype == "application/json":
		return parseJSON(b)
	case len(b) == 0:
		return nil, nil
	}
	return nil, errorf(http.StatusVariantAlsoNegotiates, "upload 'Content-Type '%s' not implemented", header)
}

// parseForm reads key=value pairs separated by & or ;. A repeated key has several values.
func parseForm(s string) (map[string][]string, error) {
	values, err := url.ParseQuery(strings.ReplaceAll(s, ";", "&"))
	if err != nil {
		return nil, errorf(http.StatusBadRequest, "the parameters are not form-encoded: %v", err)
	}
	return values, nil
}

func parseJSON(b []byte) (map[string][]string, error) {
	if len(bytes.TrimSpace(b)) == 0 {
		return nil, nil
	}
	dec := json.NewDecoder(bytes.NewReader(b))
	dec.UseNumber()
	var m map[string]any
	if err := dec.Decode(&m); err != nil {
		return nil, errorf(http.StatusBadRequest, "the body is not a JSON object: %v", err)
	}
	a := map[string][]string{}
	for k, v := range m {
		if v == nil {
			continue // null counts as not given
		}
		all, several := v.([]any)
		if !several {
			all = []any{v}
		}
		a[k] = []string{}
		for _, e := range all {
			s, ok := scalar(e)
			if !ok {
				return nil, invalidParam(k, "type check ('string') failed - got an object")
			}
			a[k] = append(a[k], s)
		}
	}
	return a, nil
}

// scalar prints a JSON value the way a form would carry it.
func scalar(v any) (s string, ok bool) {
	switch v := v.(type) {
	case nil:
		return "", true
	case string:
		return v, true
	case json.Number:
		return v.String(), true
	case bool:
		if v {
			return "1", true
		}
		return "0", true
	}
	return "", false
}

// check returns what is wrong, by parameter. A parameter that Sauh does not have is taken out of a if its value is the default.
func (sp spec) check(a args) map[string]string {
	errs := map[string]string{}
	sp.checkMissing(a, errs)
	for name, value := range a {
		known := sp.known(name)
		if known != nil {
			sp.checkKnown(known, name, a, errs)
		}
		p, built := sp.find(name)
		switch {
		case errs[name] != "":
		case built:
			set(errs, name, p.check(value))
		case known == nil:
			errs[name] = "property is not defined in schema and the schema does not allow additional properties"
		case known.HasDefault && known.Default == value:
			delete(a, name)
		default:
			errs[name] = "Sauh does not support this parameter yet: leave it out"
		}
	}
	return errs
}

func set(errs map[string]string, name, wrong string) {
	if wrong != "" {
		errs[name] = wrong
	}
}

func (sp spec) checkMissing(a args, errs map[string]string) {
	const missing = "property is missing and it is not optional"
	for _, p := range sp.params {
		if p.required && !a.has(p.name) {
			errs[p.name] = missing
		}
	}
	if sp.method == nil {
		return
	}
	for _, p := range sp.method.Params {
		if !p.Optional && !a.has(p.Name) && sp.known(p.Name) != nil {
			errs[p.Name] = missing
		}
	}
}

// checkKnown asks Proxmox VE's schema about a parameter that is given.
func (sp spec) checkKnown(known *schema.Param, name string, a args, errs map[string]string) {
	if other := known.Requires; other != "" && !a.has(other) {
		errs[other] = fmt.Sprintf("missing property - '%s' requires this property", name)
	}
	if !known.List {
		set(errs, name, known.Check(a[name]))
		return
	}
	for i, element := range a.list(name) {
		set(errs, fmt.Sprintf("%s[%d]", name, i), known.Check(element))
	}
}

func (sp spec) find(name string) (param, bool) {
	for _, p := range sp.params {
		if p.name == name {
			return p, true
		}
	}
	if sp.guestKeys && pveconf.Settable(name) {
		return text(name), true // what it must be, the schema says
	}
	return param{}, false
}

func (p param) check(value string) string {
	switch p.kind {
	case kindInt:
		n, err := strconv.ParseInt(value, 10, 64)
		switch {
		case err != nil:
			return fmt.Sprintf("type check ('integer') failed - got '%s'", value)
		case n < p.min:
			return fmt.Sprintf("value must have a minimum value of %d", p.min)
		case n > p.max:
			return fmt.Sprintf("value must have a maximum value of %d", p.max)
		}
	case kindNumber:
		if n, err := strconv.ParseFloat(value, 64); err != nil || math.IsNaN(n) || math.IsInf(n, 0) {
			return fmt.Sprintf("type check ('number') failed - got '%s'", value)
		}
	case kindBool:
		if value != "0" && value != "1" {
			return fmt.Sprintf("type check ('boolean') failed - got '%s': write 1 or 0", value)
		}
	case kindText:
		return p.checkText(value)
	case kindList:
	}
	return ""
}

func (p param) checkText(value string) string {
	if p.name == "node" && value != localhost && model.ValidateNodeName(value) != nil {
		return "invalid format - value does not look like a valid node name"
	}
	if p.most > 0 && utf8.RuneCountInString(value) > p.most {
		return fmt.Sprintf("value may only be %d characters long", p.most)
	}
	if len(p.enum) == 0 {
		return ""
	}
	for _, e := range p.enum {
		if e == value {
			return ""
		}
	}
	return fmt.Sprintf("value '%s' does not have a value in the enumeration '%s'", value, strings.Join(p.enum, ", "))
}

// parseSize reads the size of a volume: KiB, or with the suffix M or G.
func parseSize(s string) (int64, error) {
	m := regexp.MustCompile(`^([0-9]{1,12})([MG]?)$`).FindStringSubmatch(s)
	if m == nil {
		return 0, invalidParam("size", "value does not match the regex pattern")
	}
	n, err := strconv.ParseInt(m[1], 10, 64)
	if err != nil {
		return 0, invalidParam("size", "value does not match the regex pattern")
	}
	shift := map[string]uint{"": 10, "M": 20, "G": 30}[m[2]]
	if n > math.MaxInt64>>shift {
		return 0, invalidParam("size", "'%s' is more than any storage holds", s)
	}
	return n << shift, nil
}
