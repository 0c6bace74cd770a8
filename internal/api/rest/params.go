package rest

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"mime"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/limits"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/schema"
)

// Kind is the type of a parameter.
type Kind int

const (
	KindText Kind = iota
	KindInt
	KindNumber
	KindBool
	// KindList keeps its elements apart: its value is a JSON array of strings.
	KindList
)

// Param describes one parameter of a route. Validation errors use the wording of Proxmox VE.
type Param struct {
	Name        string
	Kind        Kind
	required    bool
	enum        []string
	min, max    int64 // for integers
	maxLen      int   // in characters; 0 is unlimited
	noSchema    bool
	unsupported bool // see Unsupported
	secret      bool // see Secret
}

// Spec lists the parameters that a route accepts; others are rejected. The Proxmox VE schema applies in addition.
type Spec struct {
	Params    []Param
	guestKeys model.GuestKind // the kind whose configuration keys are also parameters; "" for none
	Method    *schema.Method  // nil for Sauh's own routes
}

// Text is a string parameter.
func Text(name string) Param { return Param{Name: name} }

// Flag is a boolean parameter, written as 0 or 1.
func Flag(name string) Param { return Param{Name: name, Kind: KindBool} }

// Number is a floating-point parameter.
func Number(name string) Param { return Param{Name: name, Kind: KindNumber} }

// OneOf is a string parameter with a fixed set of values.
func OneOf(name string, enum ...string) Param {
	return Param{Name: name, enum: enum}
}

// List is a parameter that can be repeated; read it with [Args.List].
func List(name string) Param { return Param{Name: name, Kind: KindList} }

// MaxText is a string parameter of limited length, counted in characters.
func MaxText(name string, maxLen int) Param { return Param{Name: name, maxLen: maxLen} }

// Integer is an integer parameter from min to max, inclusive.
func Integer(name string, min, max int64) Param {
	return Param{Name: name, Kind: KindInt, min: min, max: max}
}

// Count is a non-negative integer parameter.
func Count(name string) Param { return Integer(name, 0, math.MaxInt64) }

// VMID is the parameter "vmid", a guest ID.
func VMID() Param {
	return Integer("vmid", int64(model.MinVMID), int64(model.MaxVMID))
}

// NoSchema exempts a parameter from the Proxmox VE schema, because Sauh accepts other values or the backend validates
// it.
func NoSchema(p Param) Param {
	p.noSchema = true
	return p
}

// Unsupported marks a Proxmox VE parameter that the handler rejects itself. The coverage report lists it as missing.
func Unsupported(p Param) Param {
	p.unsupported = true
	return p
}

// Secret keeps a parameter's value out of the audit log. Use it for credentials, for text in which users may have put
// some, such as commands and URLs, and for public keys, because users paste private ones by mistake.
func Secret(p Param) Param {
	p.secret = true
	return p
}

// IsSecret reports whether the parameter is marked with [Secret].
func (p Param) IsSecret() bool { return p.secret }

// Required marks a parameter as mandatory.
func Required(p Param) Param {
	p.required = true
	return p
}

// Args are the validated parameters of a request: integers parse, and booleans are "0" or "1".
type Args map[string]string

// Has reports whether the parameter was given.
func (a Args) Has(name string) bool { _, ok := a[name]; return ok }

// Bool reports whether the parameter is set to 1.
func (a Args) Bool(name string) bool {
	return a[name] == "1"
}

// Int returns an integer parameter, or def if it is missing.
func (a Args) Int(name string, def int64) int64 {
	n, err := strconv.ParseInt(a[name], 10, 64)
	if err != nil {
		return def
	}
	return n
}

// VMID returns the parameter "vmid".
func (a Args) VMID() model.VMID { return model.VMID(a.Int("vmid", 0)) }

// List returns the elements of a [List] parameter.
func (a Args) List(name string) []string {
	var out []string
	_ = json.Unmarshal([]byte(a[name]), &out) // produced by joinValues
	return out
}

// readArgs collects the parameters of the path, the query and the body, without validating them. A parameter that
// appears in two of them must have the same value.
func readArgs(r *http.Request, vars map[string]string, sp Spec) (Args, error) {
	a := Args{}
	maps.Copy(a, vars)
	query, err := parseForm(r.URL.RawQuery)
	if err != nil {
		return nil, err
	}
	delete(query, "_dc") // a cache buster for old browsers
	body, err := readBody(r)
	if err != nil {
		return nil, err
	}
	for _, more := range []map[string][]string{query, body} {
		for k, values := range more {
			v, err := sp.joinValues(k, values)
			if err != nil {
				return nil, err
			}
			if old, twice := a[k]; twice && old != v {
				return nil, InvalidParam(k, "duplicate parameter (already defined in URI) with conflicting values!")
			}
			a[k] = v
		}
	}
	for name, value := range a {
		// ACL paths are looked up by text, so a number must be canonical: 100, not +100 or 0100.
		if p, _ := sp.find(name); p.Kind == KindInt {
			if n, err := strconv.ParseInt(value, 10, 64); err == nil {
				a[name] = strconv.FormatInt(n, 10)
			}
		}
	}
	return a, nil
}

// joinValues encodes a parameter's repeated values: as a JSON array for KindList, and otherwise comma-separated if the
// schema allows a list.
func (sp Spec) joinValues(name string, values []string) (string, error) {
	if p, _ := sp.find(name); p.Kind != KindList {
		if known := sp.schemaParam(name); known != nil && len(values) != 1 && !known.List && !known.TextList() {
			return "", InvalidParam(name, "%s", known.WrongType())
		}
		return strings.Join(values, ","), nil
	}
	b, err := json.Marshal(values)
	if err != nil {
		panic(err) // strings always marshal
	}
	return string(b), nil
}

// schemaParam returns a parameter's definition in the Proxmox VE schema, or nil if there is none or it does not apply.
func (sp Spec) schemaParam(name string) *schema.Param {
	if p, _ := sp.find(name); p.noSchema || sp.Method == nil {
		return nil
	}
	if _, _, numbered := pveconf.SplitIndex(name); numbered && sp.guestKeys != "" && !sp.isGuestKey(name) {
		return nil // such as net99: the schema does not limit the index
	}
	return sp.Method.Param(name)
}

func bodyTooLarge() error {
	return Errorf(http.StatusNotImplemented, "for data too large: the request body is limited to %d KiB", MaxBody>>10)
}

func readBody(r *http.Request) (map[string][]string, error) {
	if r.Method == http.MethodGet || r.Method == http.MethodDelete {
		if r.ContentLength != 0 {
			return nil, Errorf(http.StatusNotImplemented, "Unexpected content for method '%s'", r.Method)
		}
		return nil, nil
	}
	b, err := io.ReadAll(io.LimitReader(r.Body, MaxBody+1))
	if large, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return nil, Errorf(http.StatusBadRequest, "read the request body: %v; the limit before login is %d KiB",
			err, large.Limit>>10)
	}
	if err != nil {
		return nil, Errorf(http.StatusBadRequest, "read the request body: %v", err)
	}
	if len(b) > MaxBody {
		return nil, bodyTooLarge()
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
	return nil, Errorf(http.StatusVariantAlsoNegotiates, "upload 'Content-Type '%s' not implemented", header)
}

// parseForm reads key=value pairs separated by & or ;. A repeated key has several values.
func parseForm(s string) (map[string][]string, error) {
	if strings.Count(s, "&")+strings.Count(s, ";") >= maxParams {
		return nil, tooManyParams()
	}
	values, err := url.ParseQuery(strings.ReplaceAll(s, ";", "&"))
	if err != nil {
		return nil, Errorf(http.StatusBadRequest, "the parameters are not form-encoded: %v", err)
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
		return nil, Errorf(http.StatusBadRequest, "the body is not a JSON object: %v", err)
	}
	if len(m) > maxParams {
		return nil, tooManyParams()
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
				return nil, InvalidParam(k, "type check ('string') failed - got an object")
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

// Check validates a and returns the errors by parameter. It removes unsupported parameters that have their default
// value.
func (sp Spec) Check(a Args) map[string]string {
	errs := map[string]string{}
	sp.checkMissing(a, errs)
	for name, value := range a {
		known := sp.schemaParam(name)
		if known != nil {
			sp.checkSchema(known, name, a, errs)
		}
		p, implemented := sp.find(name)
		switch {
		case errs[name] != "":
		case implemented:
			set(errs, name, p.check(value))
		case known == nil:
			errs[name] = "property is not defined in schema and the schema does not allow additional properties"
		case known.HasDefault && known.Default == value:
			delete(a, name)
		default:
			errs[name] = "Sauh does not support this parameter yet; omit it"
		}
	}
	return errs
}

func set(errs map[string]string, name, problem string) {
	if problem != "" {
		errs[name] = problem
	}
}

func (sp Spec) checkMissing(a Args, errs map[string]string) {
	const missing = "property is missing and it is not optional"
	for _, p := range sp.Params {
		if p.required && !a.Has(p.Name) {
			errs[p.Name] = missing
		}
	}
	if sp.Method == nil {
		return
	}
	for _, p := range sp.Method.Params {
		if !p.Optional && !a.Has(p.Name) && sp.schemaParam(p.Name) != nil {
			errs[p.Name] = missing
		}
	}
}

// checkSchema validates a given parameter against the Proxmox VE schema.
func (sp Spec) checkSchema(known *schema.Param, name string, a Args, errs map[string]string) {
	if other := known.Requires; other != "" && !a.Has(other) {
		errs[other] = fmt.Sprintf("missing property - '%s' requires this property", name)
	}
	if !known.List {
		set(errs, name, known.Check(a[name]))
		return
	}
	for i, element := range a.List(name) {
		set(errs, fmt.Sprintf("%s[%d]", name, i), known.Check(element))
	}
}

func (sp Spec) find(name string) (Param, bool) {
	for _, p := range sp.Params {
		if p.Name == name {
			return p, true
		}
	}
	if sp.isGuestKey(name) {
		p := Text(name) // the schema validates it
		p.secret = slices.Contains([]string{"cipassword", "sshkeys", "env", "entrypoint"}, name)
		return p, true
	}
	return Param{}, false
}

func (sp Spec) isGuestKey(name string) bool {
	return sp.guestKeys != "" && pveconf.KeysOf(sp.guestKeys).Settable(name)
}

func (p Param) check(value string) string {
	switch p.Kind {
	case KindInt:
		n, err := strconv.ParseInt(value, 10, 64)
		switch {
		case err != nil:
			return fmt.Sprintf("type check ('integer') failed - got '%s'", value)
		case n < p.min:
			return fmt.Sprintf("value must have a minimum value of %d", p.min)
		case n > p.max:
			return fmt.Sprintf("value must have a maximum value of %d", p.max)
		}
	case KindNumber:
		if n, err := strconv.ParseFloat(value, 64); err != nil || math.IsNaN(n) || math.IsInf(n, 0) {
			return fmt.Sprintf("type check ('number') failed - got '%s'", value)
		}
	case KindBool:
		if value != "0" && value != "1" {
			return fmt.Sprintf("type check ('boolean') failed - got '%s'; use 1 or 0", value)
		}
	case KindText:
		return p.checkText(value)
	case KindList:
	}
	return ""
}

func (p Param) checkText(value string) string {
	if p.Name == "node" && value != Localhost && model.ValidateNodeName(value) != nil {
		return "invalid format - value does not look like a valid node name"
	}
	if p.maxLen > 0 && utf8.RuneCountInString(value) > p.maxLen {
		return fmt.Sprintf("value may only be %d characters long", p.maxLen)
	}
	if len(p.enum) == 0 {
		return ""
	}
	if slices.Contains(p.enum, value) {
		return ""
	}
	return fmt.Sprintf("value '%s' does not have a value in the enumeration '%s'", value, strings.Join(p.enum, ", "))
}

// Settings returns a copy of a without the parameters in exclude.
func Settings(a Args, exclude ...string) map[string]string {
	out := map[string]string{}
	maps.Copy(out, a)
	for _, k := range exclude {
		delete(out, k)
	}
	return out
}

// ParseEdit reads the changes of a PUT request to a configuration section. Only the given keys can be deleted; exclude
// names parameters that are not settings.
func ParseEdit(a Args, keys []string, exclude ...string) (api.Edit, error) {
	e := api.Edit{
		Set:    Settings(a, append([]string{"delete", "digest"}, exclude...)...),
		Delete: pveconf.SplitList(a["delete"]), Digest: a["digest"],
	}
	for _, key := range e.Delete {
		known := false
		for _, k := range keys {
			known = known || k == key
		}
		if _, both := e.Set[key]; !known || both {
			if both {
				return e, InvalidParam("delete", "unable to set and delete '%s' at the same time", key)
			}
			return e, InvalidParam("delete", "unknown setting '%s'", key)
		}
	}
	return e, nil
}

// Comment is the parameter "comment" of objects in user.cfg. Its length is limited as in Proxmox VE, because any user
// can write one.
func Comment() Param { return MaxText("comment", limits.MaxComment) }
