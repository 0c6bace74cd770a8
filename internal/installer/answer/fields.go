package answer

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/pelletier/go-toml/v2"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/textfile"
)

// fields are the values of a file by their dotted names. Reading a field removes it, so the unknown ones remain. Only
// the first error is kept, because later ones often follow from it.
type fields struct {
	values map[string]any
	err    error
}

// knownField matches the start of a line that sets a field of the format.
var knownField = regexp.MustCompile(strings.ReplaceAll(`^\s*(fqdn(\.source|\.domain)?|timezone|`+
	`root~password(~hashed)?|`+
	`root~ssh~keys|keyboard|reboot~(mode|on~error)|country|mailto|source|cidr|gateway|dns|filter(\.\w+|~match)?|`+
	`subscription~key|lvm\.(hdsize|swapsize|maxroot|maxvz|minfree)|url|cert~fingerprint|ordering|`+
	`filesystem|disk~list|overwrite|create|ha~profile|join(~key)?|fingerprint|password|serial)\s*=`, "~", "[-_]"))

func decode(data []byte) (*fields, error) {
	data, err := textfile.Decode(data)
	if err != nil {
		return nil, err
	}
	var tables map[string]any
	err = toml.Unmarshal(data, &tables)
	if syntax := new(toml.DecodeError); errors.As(err, &syntax) {
		number, _ := syntax.Position()
		lines := strings.Split(string(data), "\n")
		line := lines[min(max(number, 1), len(lines))-1]
		if found := textfile.Lookalike(line); found != "" {
			return nil, fmt.Errorf("line %d contains %s", number, found)
		}
		// Neither the rest of the line nor the parser's message is shown: they can contain a password.
		if key := knownField.FindStringSubmatch(line); key != nil {
			return nil,
				fmt.Errorf(`line %d: %q is repeated, or its value is not valid TOML; write "text" in double quotes `+
					`on one line with \\ for \, a list as ["text"], and true or false in lower case`, number, key[1])
		}
		return nil, fmt.Errorf(`line %d is not valid TOML: write each [section] once, and each field as name = "value"`,
			number)
	} else if err != nil {
		return nil, err
	}
	f := &fields{values: map[string]any{}}
	for _, name := range slices.Sorted(maps.Keys(tables)) {
		_, isSection := tables[name].(map[string]any)
		switch section := strings.ReplaceAll(name, "_", "-"); {
		case !isSection:
			f.fail(name, "is in no section; write the section's name above it, such as [global]")
		case section == "post-installation-webhook":
			f.fail("["+name+"]", "is not supported; call it from a program in [first-boot]")
		case !slices.Contains([]string{"global", "network", "disk-setup", "first-boot", "cluster", "console"}, section):
			f.fail("["+name+"]", "unknown section; use global, network, disk-setup, first-boot, cluster or console")
		}
	}
	f.flatten("", tables)
	return f, f.err
}

func (f *fields) flatten(prefix string, table map[string]any) {
	for key, value := range table {
		// older files spell root_password; udev properties keep their underscores
		if !strings.HasSuffix(prefix, ".filter.") {
			key = strings.ReplaceAll(key, "_", "-")
		}
		if inner, ok := value.(map[string]any); ok {
			f.flatten(prefix+key+".", inner)
			continue
		}
		if f.has(prefix + key) {
			f.fail(prefix+key, "is set twice; remove one spelling")
		}
		f.values[prefix+key] = value
	}
}

func (f *fields) check(name string, err error) {
	// drop its parameter name, which is not the field's
	if invalid := new(model.InvalidError); errors.As(err, &invalid) {
		err = errors.New(invalid.Msg)
	}
	if f.err == nil && err != nil {
		f.err = fmt.Errorf("%s: %w", name, err)
	}
}

func (f *fields) fail(name, format string, args ...any) { f.check(name, fmt.Errorf(format, args...)) }

func (f *fields) has(name string) bool {
	_, ok := f.values[name]
	return ok
}

// take removes a field and returns its value, or the zero value if it is missing. kind describes T for the error.
func (f *fields) take[T any](name, kind string) T {
	value, ok := f.values[name].(T)
	if !ok && f.has(name) {
		f.fail(name, "must be %s", kind)
	}
	delete(f.values, name)
	return value
}

func (f *fields) text(name string) string { return f.take[string](name, "one text in double quotes") }

func (f *fields) flag(name string) bool { return f.take[bool](name, "true or false, without quotes") }

func (f *fields) number(name string) float64 {
	if whole, ok := f.values[name].(int64); ok {
		f.values[name] = float64(whole)
	}
	return f.take[float64](name, "a number, without quotes")
}

func (f *fields) list(name string) (texts []string) {
	const kind = `a list of texts, such as ["a"]`
	for _, item := range f.take[[]any](name, kind) {
		text, ok := item.(string)
		if !ok {
			f.fail(name, "must be %s", kind)
		}
		texts = append(texts, text)
	}
	return texts
}

// set passes a required field to a setter of the plan.
func (f *fields) set(name string, setter func(string) error) {
	if !f.has(name) {
		f.fail(name, "is missing")
	}
	f.check(name, setter(f.text(name)))
}

// choice returns a field that must be one of choices. The default is the first.
func (f *fields) choice(name string, choices ...string) string {
	value := cmp.Or(f.text(name), choices[0])
	if !slices.Contains(choices, value) {
		f.fail(name, "%q is not supported; use %s", value, strings.Join(choices, ", "))
	}
	return value
}

// refuse records the error why for each named field that is set and has not been read.
func (f *fields) refuse(why string, names ...string) {
	for _, name := range names {
		if f.has(name) {
			f.fail(name, "%s", why)
			delete(f.values, name)
		}
	}
}

// below returns the sorted names that start with prefix.
func (f *fields) below(prefix string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(f.values)), func(name string) bool {
		return !strings.HasPrefix(name, prefix)
	})
}

// finish returns the file's error. It prefers an unknown field to other errors, because a misspelled field is also
// reported as missing.
func (f *fields) finish() error {
	if unknown := f.below(""); len(unknown) > 0 {
		return fmt.Errorf("%s: unknown field; correct its name or its section, or remove it", unknown[0])
	}
	return f.err
}
