package notify

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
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
	TypeMatcher = "matcher"
	TypeWebhook = "webhook"
	TypeSMTP    = "smtp"
	TypeGotify  = "gotify"
	// TypeSendmail is not supported. Such a target, in a file copied from Proxmox VE, can be listed and removed.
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
func Change(public, secrets []byte, digest string, change func(*Config) error) (newPublic, newSecrets []byte, err error) {
	c, err := Parse(public, secrets)
	if err != nil {
		return nil, nil, fmt.Errorf("%w; correct the file in /etc/sauh/cluster", err)
	}
	if digest != "" && digest != c.Digest {
		return nil, nil, model.Errorf(model.ErrConflict,
			"detected modified configuration - file changed by other user? Try again.")
	}
	if err := change(c); err != nil {
		return nil, nil, err
	}
	if newPublic, err = c.public.Print(); err != nil {
		return nil, nil, err
	}
	if newSecrets, err = c.secrets.Print(); err != nil {
		return nil, nil, err
	}
	if len(newPublic) > max(maxFile, len(public)) || len(newSecrets) > max(maxFile, len(secrets)) {
		return nil, nil, model.Errorf(model.ErrInvalid,
			"the notification configuration would exceed %d KiB; shorten it, or remove targets", maxFile>>10)
	}
	return newPublic, newSecrets, nil
}

// Entries returns the targets and matchers in the order of the file.
func (c *Config) Entries() []Entry {
	var out []Entry
	for _, s := range c.public.Sections {
		out = append(out, c.entry(s))
	}
	return out
}

func (c *Config) entry(s pveconf.Section) Entry {
	e := Entry{Type: s.Type, Name: s.ID, Values: map[string][]string{}}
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
	i := index(c.public, typ, name)
	switch {
	case i >= 0:
		return c.entry(c.public.Sections[i]), nil
	case typ == TypeMatcher:
		return Entry{}, model.Errorf(model.ErrNotFound, "matcher '%s' not found", name)
	}
	return Entry{}, model.Errorf(model.ErrNotFound, "endpoint '%s' not found", name)
}

// Target returns the target of that name, of any type, or model.ErrNotFound.
func (c *Config) Target(name string) (Entry, error) {
	for _, s := range c.public.Sections {
		if s.ID == name && s.Type != TypeMatcher {
			return c.entry(s), nil
		}
	}
	return Entry{}, model.Errorf(model.ErrNotFound, "notification target '%s' does not exist", name)
}

var namePattern = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9_-]{1,63}$`)

// Add creates an entry. Targets and matchers share one namespace.
func (c *Config) Add(e Entry) error {
	if !namePattern.MatchString(e.Name) {
		return model.Invalidf("name", "use 2 to 64 letters, digits, '-' or '_', starting with a letter")
	}
	if slices.ContainsFunc(c.public.Sections, func(s pveconf.Section) bool { return s.ID == e.Name }) {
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

// Remove deletes an entry with its secrets. It refuses to delete a target that a matcher uses.
func (c *Config) Remove(typ, name string) error {
	if _, err := c.Entry(typ, name); err != nil {
		return err
	}
	for _, e := range c.Entries() {
		if typ != TypeMatcher && e.Type == TypeMatcher && slices.Contains(e.Values["target"], name) {
			return model.Errorf(model.ErrInvalid, "cannot delete '%s', referenced by matcher '%s'; "+
				"change the targets of that matcher, or remove it first", name, e.Name)
		}
	}
	c.public.Sections, c.secrets.Sections = without(c.public, typ, name), without(c.secrets, typ, name)
	return nil
}

// Check reports why an entry cannot be used.
func (c *Config) Check(e Entry) (err error) {
	for _, k := range Keys(e.Type) {
		if _, ok := parseBool(e.Get(k.Name)); k.Bool && !ok {
			return model.Invalidf(k.Name, "%q is not a boolean; use 1 or 0", e.Get(k.Name))
		}
		if k.Required && e.Get(k.Name) == "" {
			return model.Invalidf(k.Name, "is required")
		}
	}
	switch e.Type {
	case TypeWebhook, TypeGotify:
		// Every notification has spaces and may have line breaks, which only some helpers make fit for a URL.
		_, err = e.Request(Notification{Title: "a b", Message: "a b\n"})
	case TypeSMTP:
		_, err = e.SMTP()
	case TypeMatcher:
		for _, name := range e.Values["target"] {
			if _, err := c.Target(name); err != nil {
				return model.Invalidf("target", "%v", err)
			}
		}
		_, err = e.matches(Notification{}, time.Time{})
	default:
		err = model.Errorf(model.ErrInvalid, "Sauh does not support %s targets; use smtp, webhook or gotify", e.Type)
	}
	return err
}

// Problems returns the error of each enabled entry that cannot be used, by name. Only a file that was edited directly
// has any.
func (c *Config) Problems() map[string]error {
	out := map[string]error{}
	for _, e := range c.Entries() {
		if err := c.Check(e); err != nil && !e.Bool("disable") {
			out[e.Name] = err
		}
	}
	return out
}

// checkKeys refuses an unknown setting that an edit adds. A misspelled rule would be ignored, and its matcher would
// then match too much. Proxmox VE writes the key "origin".
func checkKeys(old *Config, e Entry) error {
	keys := Keys(e.Type)
	was, _ := old.Entry(e.Type, e.Name) // a new entry had no settings
	for _, name := range slices.Sorted(maps.Keys(e.Values)) {
		known := slices.ContainsFunc(keys, func(k Key) bool { return k.Name == name })
		if keys == nil || known || name == "origin" || was.Values[name] != nil {
			continue
		}
		var names []string
		for _, k := range keys {
			names = append(names, k.Name)
		}
		return model.Invalidf(name, "is not a setting of %s %s; use %s", e.Type, e.Name, strings.Join(names, ", "))
	}
	return nil
}

// CheckEdit refuses a direct edit of a file that breaks an entry. Errors that old already had are accepted.
func CheckEdit(old, next *Config) error {
	before := old.Problems()
	names := map[string]bool{}
	for _, s := range next.public.Sections {
		if names[s.ID] {
			return model.Invalidf("name", "'%s' is used twice; rename one of the sections", s.ID)
		}
		names[s.ID] = true
		for _, k := range Keys(s.Type) {
			if _, there := s.Get(k.Name); there && k.Secret {
				return model.Invalidf(k.Name, "of %s belongs in %s", s.ID, SecretsFile)
			}
		}
		if err := checkKeys(old, next.entry(s)); err != nil {
			return err
		}
	}
	after := next.Problems()
	for _, name := range slices.Sorted(maps.Keys(after)) {
		if was := before[name]; was == nil || was.Error() != after[name].Error() {
			return fmt.Errorf("%s: %w", name, after[name])
		}
	}
	return nil
}
