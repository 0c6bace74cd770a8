package catalog

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// File is the configuration file of the sources.
const File = "images.cfg"

// The types of the sections of [File].
const (
	TypeIndex   = "index"   // an [Index]
	TypeAplinfo = "aplinfo" // Proxmox VE's appliance index
	TypeBuilder = "builder" // Debian, built on the node from a package mirror
	TypeBuiltin = "builtin" // disables the built-in source of that name
)

// Source offers images.
type Source struct {
	Name, Type string
	// URL locates the index, or the builder's mirror. It is empty for a source without an index.
	URL string
	// Key is a binary OpenPGP keyring. If it is set, one of its keys must have signed the index.
	Key      []byte
	Comment  string
	Disabled bool
	Builtin  bool
	// Images are all images of a source without an index. For a source with one, they name what it is expected to
	// list, and have no URL.
	Images []Image
	// Listed are the images of the index when any node last read it, without URLs. It is nil if that is not known.
	Listed []Image
}

// Origin returns a short hash of the URL and the key, so that cached data is not trusted after either has changed. It
// is "" for a source without a URL.
func (s Source) Origin() string {
	if s.URL == "" {
		return ""
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %s %x", s.Type, s.URL, s.Key))
	return fmt.Sprintf("%x", sum[:4])
}

// UsesHTTPS reports whether the source's URL uses HTTPS.
func (s Source) UsesHTTPS() bool { return strings.HasPrefix(strings.ToLower(s.URL), "https:") }

// HasIndex reports whether the source's images are listed at its URL.
func (s Source) HasIndex() bool { return s.Type == TypeIndex || s.Type == TypeAplinfo }

var sourceName = regexp.MustCompile(`^[a-z][a-z0-9-]{0,31}$`)

// Keys lists the settings of a type of section.
func Keys(typ string) []string {
	switch typ {
	case TypeIndex, TypeAplinfo:
		return []string{"url", "key", "comment", "disable"}
	case TypeBuilder:
		return []string{"url", "comment", "disable"}
	case TypeBuiltin:
		return []string{"disable"}
	}
	return nil
}

// ParseSources reads [File]. It returns its sources and then the built-in ones, which is their order of precedence.
// Errors are *model.InvalidError.
func ParseSources(text []byte, builtin []Source) ([]Source, error) {
	f, err := pveconf.ParseSections([]byte(strings.TrimPrefix(string(text), "\ufeff")))
	if err != nil {
		return nil, err
	}
	var own []Source
	builtin = slices.Clone(builtin)
	for _, section := range f.Sections {
		s, err := SourceOf(section)
		if err != nil {
			return nil, err
		}
		same := func(other Source) bool { return other.Name == s.Name }
		i := slices.IndexFunc(builtin, same)
		switch {
		case s.Type == TypeBuiltin && i >= 0:
			builtin[i].Disabled = s.Disabled
		case s.Type == TypeBuiltin: // a built-in source of another release
		case i >= 0 || slices.ContainsFunc(own, same):
			return nil, invalid(section, "name", "a source named %s already exists; choose another name", s.Name)
		default:
			own = append(own, s)
		}
	}
	return append(own, builtin...), nil
}

// SourceOf reads one section of [File]. Errors are *model.InvalidError.
func SourceOf(section pveconf.Section) (Source, error) {
	s, keys := Source{Name: section.ID, Type: section.Type}, Keys(section.Type)
	if keys == nil {
		return s, invalid(section, "type", "%q is not a type of source; use index, aplinfo or builder", s.Type)
	}
	if !sourceName.MatchString(s.Name) {
		return s, invalid(section, "name", "%q is not a source name; use up to 32 lower-case letters, digits and '-', "+
			"starting with a letter", s.Name)
	}
	for _, o := range section.Options {
		if !slices.Contains(keys, o.Key) {
			return s, invalid(section, o.Key, "a source of type %s has only these settings: %s", s.Type,
				strings.Join(keys, ", "))
		}
	}
	s.URL, _ = section.Get("url")
	s.Comment, _ = section.Get("comment")
	if problem := urlProblem(s.URL); problem != "" && (s.URL != "" || s.HasIndex()) {
		return s, invalid(section, "url", "%s", problem)
	}
	if key, ok := section.Get("key"); ok {
		var err error
		if s.Key, err = base64.StdEncoding.DecodeString(key); err != nil || len(s.Key) == 0 {
			return s, invalid(section, "key", "must be the output of `gpg --export KEY | base64 -w0`")
		}
	}
	if value, ok := section.Get("disable"); ok {
		value = strings.ToLower(value)
		s.Disabled = slices.Contains([]string{"", "1", "yes", "on", "true"}, value)
		if !s.Disabled && !slices.Contains([]string{"0", "no", "off", "false"}, value) {
			return s, invalid(section, "disable", "%q is not a boolean; use 1 or 0", value)
		}
	}
	return s, nil
}

func urlProblem(text string) string {
	if !isWebURL(text) || strings.ContainsFunc(text, unicode.IsSpace) {
		return "must be an http or https URL without spaces"
	}
	if u, _ := url.Parse(text); u.User != nil || strings.ContainsAny(text, "?#") {
		return "must not contain a login, '?' or '#', because users can see it"
	}
	return ""
}

func invalid(s pveconf.Section, key, format string, args ...any) error {
	err := &model.InvalidError{Param: key, Line: s.Line, Msg: fmt.Sprintf(format, args...)}
	for _, o := range s.Options {
		if o.Key == key {
			err.Line = o.Line
		}
	}
	return err
}
