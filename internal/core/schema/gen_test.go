package schema

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	gocmp "github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/testutil/golden"
)

// schemaVariable names a file with one JSON object for each method of Proxmox VE's API.
const schemaVariable = "SAUH_PVE_SCHEMA"

type source struct {
	Method, Path string
	AllowToken   int
	Permissions  *struct {
		User  string          `json:"user,omitempty"`
		Check json.RawMessage `json:"check,omitempty"`
	}
	Parameters map[string]sourceParam
}

type sourceParam struct {
	Type, Pattern, Requires string
	Optional                any // 1, 0 or "1"
	Format                  any
	Default                 any
	Enum                    []string
	MaxLength               int
	Minimum, Maximum        any
	Items                   *sourceParam
}

// This compares methods.txt.gz with the schema file in SAUH_PVE_SCHEMA. `go generate` rewrites it.
func TestEmbeddedSchemaMatchesSource(t *testing.T) {
	path := os.Getenv(schemaVariable)
	if path == "" {
		t.Skip("needs the Proxmox VE API schema, which is not distributed with Sauh: set " + schemaVariable)
	}
	file, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	want := render(t, file)
	if golden.Updating() {
		packed = pack(t, want)
		if err := os.WriteFile("methods.txt.gz", packed, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if diff := gocmp.Diff(strings.Split(want, "\n"), strings.Split(unpack(t), "\n")); diff != "" {
		t.Errorf("methods.txt.gz differs from the schema: run `go generate` (-schema +file):\n%s", diff)
	}
}

func pack(t *testing.T, text string) []byte {
	t.Helper()
	var b bytes.Buffer
	w, err := gzip.NewWriterLevel(&b, gzip.BestCompression)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := io.WriteString(w, text); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func unpack(t *testing.T) string {
	t.Helper()
	r, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		t.Fatal(err)
	}
	text, err := io.ReadAll(r)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// render writes the schema in the form that parse reads.
func render(t *testing.T, file []byte) string {
	t.Helper()
	var methods []source
	for lines := bufio.NewReader(bytes.NewReader(file)); ; {
		line, err := lines.ReadBytes('\n')
		if len(bytes.TrimSpace(line)) > 0 {
			var m source
			if err := json.Unmarshal(line, &m); err != nil {
				t.Fatal(err)
			}
			methods = append(methods, m)
		}
		if err != nil {
			break
		}
	}
	slices.SortFunc(methods, func(a, b source) int {
		return cmp.Or(cmp.Compare(a.Path, b.Path), cmp.Compare(a.Method, b.Method))
	})
	var out strings.Builder
	for _, m := range methods {
		permissions, err := json.Marshal(m.Permissions)
		if err != nil {
			t.Fatal(err)
		}
		fmt.Fprintf(&out, "%s %s\t%s%s\n", m.Method, m.Path, map[int]string{0: "no-token "}[m.AllowToken], permissions)
		for _, name := range slices.Sorted(maps.Keys(m.Parameters)) {
			out.WriteString("\t" + m.Parameters[name].line(name) + "\n")
		}
	}
	return out.String()
}

func (p sourceParam) line(name string) string {
	if o := fmt.Sprint(p.Optional); p.Optional != nil && o != "0" {
		name += "?"
	}
	if p.Type == "array" {
		element := sourceParam{Type: "string"}
		if p.Items != nil {
			element = *p.Items
		}
		element.Type, element.Requires = "[]"+element.Type, p.Requires
		p = element
	}
	fields := []string{name, p.Type}
	add := func(key string, value any) {
		if text := fmt.Sprint(value); value != nil && text != "" && text != "0" || key == "min" && value != nil ||
			key == "default" && value != nil {
			fields = append(fields, key+"="+text)
		}
	}
	if named, ok := p.Format.(string); ok { // otherwise it is a property string
		add("format", named)
	}
	add("enum", strings.Join(p.Enum, " "))
	add("pattern", pattern(p.Pattern))
	add("length", p.MaxLength)
	add("min", number(p.Minimum))
	add("max", number(p.Maximum))
	add("requires", p.Requires)
	if value := defaultValue(p); p.Default != nil && isValue(fields, value) {
		add("default", value)
	}
	return strings.Join(fields, "\t")
}

// defaultValue returns a parameter's default as a client would send it.
func defaultValue(p sourceParam) string {
	value := fmt.Sprint(number(p.Default))
	if flag, ok := map[string]string{"yes": "1", "true": "1", "no": "0", "false": "0"}[value]; ok &&
		p.Type == "boolean" {
		return flag
	}
	return value
}

// isValue reports whether a default is a valid value; some are prose.
func isValue(param []string, value string) bool {
	p, err := parser{
		params: map[string]*Param{}, patterns: map[string]func() *regexp.Regexp{},
	}.param(strings.Join(param, "\t"))
	return err == nil && p.Check(value) == ""
}

// number prints 1e+06 as 1000000.
func number(v any) any {
	if f, ok := v.(float64); ok {
		return strconv.FormatFloat(f, 'f', -1, 64)
	}
	return v
}

// pattern translates a Perl regular expression to Go, which limits repetition counts to 1000.
func pattern(perl string) string {
	return strings.NewReplacer("(?^:", "(?:", "(?^u:", "(?:", "(?^i:", "(?i:", `\0`, `\x00`, "{0,4096}",
		"*").Replace(perl)
}
