package notify

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// The paths of the configuration files.
const (
	ConfigFile  = "notifications.cfg"
	SecretsFile = "priv/notifications.cfg"
)

// The types of sections. All but TypeMatcher are targets.
const (
	TypeMatcher  = "matcher"
	TypeWebhook  = "webhook"
	TypeSMTP     = "smtp"
	TypeGotify   = "gotify"
	TypeSendmail = "sendmail"
)

// maxFile keeps a file editable in the mounted configuration, which limits files to twice as much.
const maxFile = 256 << 10

// Key describes a setting of a section.
type Key struct {
	Name string
	// Secret settings are stored in [SecretsFile], and never returned.
	Required, List, Bool, Secret bool
}

// Keys returns the settings of a section type, or nil if the type is not supported.
func Keys(typ string) []Key {
	own := map[string][]Key{
		TypeWebhook: {
			{Name: "url", Required: true},
			{Name: "method", Required: true},
			{Name: "header", List: true},
			{Name: "body"},
			{Name: "secret", List: true, Secret: true},
		},
		TypeSMTP: {
			{Name: "server", Required: true},
			{Name: "port"},
			{Name: "mode"},
			{Name: "username"},
			{Name: "password", Secret: true},
			{Name: "from-address", Required: true},
			{Name: "author"},
			{Name: "mailto", List: true},
			{Name: "mailto-user", List: true},
		},
		TypeSendmail: {
			{Name: "from-address"},
			{Name: "author"},
			{Name: "mailto", List: true},
			{Name: "mailto-user", List: true},
		},
		TypeGotify: {{Name: "server", Required: true}, {Name: "token", Required: true, Secret: true}},
		TypeMatcher: {
			{Name: "target", List: true},
			{Name: "match-field", List: true},
			{Name: "match-severity", List: true},
			{Name: "match-calendar", List: true},
			{Name: "mode"},
			{Name: "invert-match", Bool: true},
		},
	}[typ]
	if own == nil {
		return nil
	}
	return append(own, Key{Name: "comment"}, Key{Name: "disable", Bool: true})
}

// Entry is a target or a matcher with the settings from both files.
type Entry struct {
	Type, Name string
	Values     map[string][]string
	// Origin is set in the entries that a [Config] returns.
	Origin string
}

// Get returns a setting that is not a list, or "".
func (e Entry) Get(key string) string {
	if v := e.Values[key]; len(v) > 0 {
		return v[0]
	}
	return ""
}

// Bool returns a boolean setting. A key without a value is true.
func (e Entry) Bool(key string) bool {
	on, _ := parseBool(e.Get(key))
	return on && len(e.Values[key]) > 0
}

func parseBool(text string) (on, ok bool) {
	text = strings.ToLower(text)
	on = slices.Contains([]string{"", "1", "true", "yes", "on"}, text)
	return on, on || slices.Contains([]string{"0", "false", "no", "off"}, text)
}

// Config is the content of both files. Comments, and sections and keys that Sauh does not know, are preserved.
type Config struct {
	// Digest identifies the content of [ConfigFile] as it was parsed.
	Digest          string
	public, secrets pveconf.SectionFile
}

// Parse reads both files. It checks only their syntax; see [Config.Problems].
func Parse(public, secrets []byte) (*Config, error) {
	lists := []string{
		"header", "secret", "mailto", "mailto-user", "target", "match-field", "match-severity", "match-calendar",
	}
	sum := sha256.Sum256(public)
	c := &Config{Digest: hex.EncodeToString(sum[:])}
	var err error
	if c.public, err = pveconf.ParseSectionsWithLists(public, lists); err != nil {
		return nil, model.Errorf(model.ErrInvalid, "%s: %v", ConfigFile, err)
	}
	if c.secrets, err = pveconf.ParseSectionsWithLists(secrets, lists); err != nil {
		line := 0
		if invalid, ok := errors.AsType[*model.InvalidError](err); ok {
			line = invalid.Line
		}
		// The parser's message quotes the line.
		return nil, model.Errorf(model.ErrInvalid, "%s: line %d: syntax error", SecretsFile, line)
	}
	return c, nil
}

// Change parses both files, applies change, and returns their new content. A digest that is not empty must be the
// current one.
func Change(
	public, secrets []byte, digest string, change func(*Config) error,
) (newPublic, newSecrets []byte, err error) {
	c, err := Parse(public, secrets)
	if err != nil {
		return nil, nil, fmt.Errorf("%w; correct the file in /etc/sauh/cluster", err)
	}
	if digest != "" && digest != c.Digest {
		return nil, nil, model.Errorf(model.ErrConflict,
			"detected modified configuration - file changed by other user? Try again.")
	}
	// Printing adds blank lines, which must not keep a file beyond the limit from being shortened.
	oldPublic, _ := c.public.Print() // an error is repeated below, unless the change removes its cause
	oldSecrets, _ := c.secrets.Print()
	if err := change(c); err != nil {
		return nil, nil, err
	}
	if newPublic, err = c.public.Print(); err != nil {
		return nil, nil, err
	}
	if newSecrets, err = c.secrets.Print(); err != nil {
		return nil, nil, err
	}
	if err := cmp.Or(CheckSize(oldPublic, newPublic), CheckSize(oldSecrets, newSecrets)); err != nil {
		return nil, nil, err
	}
	return newPublic, newSecrets, nil
}

// Entries returns the targets and matchers in the order of the file, and then the built-in ones.
func (c *Config) Entries() []Entry {
	var out []Entry
	for s := range c.sections() {
		out = append(out, c.entry(s))
	}
	return out
}

func (c *Config) entry(s pveconf.Section) Entry {
	e := Entry{Type: s.Type, Name: s.ID, Values: map[string][]string{}, Origin: originOf(s)}
	options := s.Options
	if i := index(c.secrets, s.Type, s.ID); i >= 0 {
		options = slices.Concat(options, c.secrets.Sections[i].Options)
	}
	for _, o := range options {
		e.Values[o.Key] = append(e.Values[o.Key], o.Value)
	}
	return e
}

func index(f pveconf.SectionFile, typ, name string) int {
	return slices.IndexFunc(f.Sections, func(s pveconf.Section) bool { return s.Type == typ && s.ID == name })
}

// Entry returns the entry of that type and name, or model.ErrNotFound.
func (c *Config) Entry(typ, name string) (Entry, error) {
	for s := range c.sections() {
		if s.Type == typ && s.ID == name {
			return c.entry(s), nil
		}
	}
	if typ == TypeMatcher {
		return Entry{}, model.Errorf(model.ErrNotFound, "matcher '%s' not found", name)
	}
	return Entry{}, model.Errorf(model.ErrNotFound, "endpoint '%s' not found", name)
}

// Target returns the target of that name, of any type, or model.ErrNotFound.
func (c *Config) Target(name string) (Entry, error) {
	for s := range c.sections() {
		if s.ID == name && s.Type != TypeMatcher {
			return c.entry(s), nil
		}
	}
	return Entry{}, model.Errorf(model.ErrNotFound, "notification target '%s' does not exist", name)
}

var namePattern = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9_-]{1,63}$`)

// Add creates an entry. Targets and matchers share one namespace. A new entry replaces a built-in one
// that is not in the file.
func (c *Config) Add(e Entry) error {
	if !namePattern.MatchString(e.Name) {
		return model.Invalidf("name", "use 2 to 64 letters, digits, '-' or '_', starting with a letter")
	}
	if c.isStored(e.Name) {
		return model.Invalidf("name", "a target or matcher named '%s' already exists", e.Name)
	}
	c.secrets.Sections = without(c.secrets, e.Type, e.Name) // left over if the entry was removed with an editor
	c.public.Sections = append(c.public.Sections, pveconf.Section{Type: e.Type, ID: e.Name})
	return c.Update(e, nil)
}

func without(f pveconf.SectionFile, typ, name string) []pveconf.Section {
	return slices.DeleteFunc(f.Sections, func(s pveconf.Section) bool { return s.Type == typ && s.ID == name })
}

// Update deletes the keys in del, then sets those that change has; an empty value also deletes its key. A webhook's
// secret that is given without a value keeps its value. After an error, c must be discarded.
func (c *Config) Update(change Entry, del []string) error {
	old, err := c.Entry(change.Type, change.Name)
	if err != nil {
		return err
	}
	c.storeBuiltin(change.Name)
	keys := Keys(change.Type)
	for _, name := range slices.Concat(del, slices.Sorted(maps.Keys(change.Values))) {
		if !slices.ContainsFunc(keys, func(k Key) bool { return k.Name == name }) {
			return model.Invalidf("delete", "unknown setting '%s'", name)
		}
	}
	for _, k := range keys {
		values, set := change.Values[k.Name]
		if !set && !slices.Contains(del, k.Name) {
			continue
		}
		if values, err = stored(k, values, old); err != nil {
			return err
		}
		// A secret that was typed into the public file moves to the private one.
		setOptions(&c.public, old, k.Name, nil)
		if k.Secret {
			setOptions(&c.secrets, old, k.Name, values)
		} else {
			setOptions(&c.public, old, k.Name, values)
		}
	}
	next, _ := c.Entry(change.Type, change.Name) // it was found above
	return c.Check(next)
}

// stored returns the values of a setting as they are written to the file.
func stored(k Key, values []string, old Entry) (out []string, err error) {
	for _, v := range values {
		switch {
		case !utf8.ValidString(v) || strings.ContainsFunc(v, unicode.IsControl):
			return nil, model.Invalidf(k.Name, "must be one line of UTF-8 text without control characters")
		case k.Secret && v != strings.TrimSpace(v):
			return nil, model.Invalidf(k.Name, "must not begin or end with whitespace")
		}
		if v = strings.TrimSpace(v); v == "" {
			continue
		}
		if on, ok := parseBool(v); k.Bool && ok {
			v = strconv.FormatBool(on)
		}
		if k.Name == "secret" {
			if v, err = keepSecret(v, old.Values["secret"]); err != nil {
				return nil, err
			}
		}
		out = append(out, v)
	}
	return out, nil
}

func setOptions(f *pveconf.SectionFile, e Entry, key string, values []string) {
	i := index(*f, e.Type, e.Name)
	if i < 0 {
		i, f.Sections = len(f.Sections), append(f.Sections, pveconf.Section{Type: e.Type, ID: e.Name})
	}
	s := f.Sections[i].Without(key)
	for _, v := range values {
		s.Options = append(s.Options, pveconf.Option{Key: key, Value: v})
	}
	f.Sections[i] = s
}

// Remove deletes an entry with its secrets. It refuses to delete a target that a matcher uses. A built-in entry
// returns to its defaults.
func (c *Config) Remove(typ, name string) error {
	old, err := c.Entry(typ, name)
	if err != nil {
		return err
	}
	deletesTarget := typ != TypeMatcher && old.Origin == UserCreated
	for _, e := range c.Entries() {
		if deletesTarget && e.Type == TypeMatcher && slices.Contains(e.Values["target"], name) {
			return model.Errorf(model.ErrInvalid, "cannot delete '%s', referenced by matcher '%s'; "+
				"change the targets of that matcher, or remove it first", name, e.Name)
		}
	}
	c.public.Sections, c.secrets.Sections = without(c.public, typ, name), without(c.secrets, typ, name)
	return nil
}
