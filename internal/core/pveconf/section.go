package pveconf

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// Option is one indented "key value" line of a section.
type Option struct {
	// Comments are the comment lines above it, with their '#'.
	Comments []string
	Key      string
	// Value is "" for a key without a value, such as "disable".
	Value string
	// Line is the line number, or 0 if the option did not come from a file.
	Line int
}

// Section is a "type: id" line and the options below it.
type Section struct {
	Comments []string // the comment lines above the header
	Type, ID string
	Options  []Option
	Line     int // of the header, 0 if it did not come from a file
}

// SectionFile is a file such as storage.cfg, ha/resources.cfg or ha/rules.cfg.
// The zero value is an empty file.
type SectionFile struct {
	Sections []Section
	Trailer  []string // comment lines after the last option
}

var (
	sectionHeader = regexp.MustCompile(`^([A-Za-z][A-Za-z0-9_-]*):[ \t]*(\S+)$`)
	optionKey     = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9_-]*$`)
)

// ParseSections parses a section file. It preserves order, comments and unknown keys, but not blank lines or
// indentation. Errors are *model.InvalidError with the line number.
func ParseSections(text []byte) (SectionFile, error) { return ParseSectionsWithLists(text, nil) }

// ParseSectionsWithLists is [ParseSections] for a file in which the keys in lists can be repeated within a section.
func ParseSectionsWithLists(text []byte, lists []string) (SectionFile, error) {
	var f SectionFile
	var comments []string
	defined := map[[2]string]int{} // the line of each type and ID
	for i, line := range strings.Split(string(text), "\n") {
		line = strings.TrimRight(line, " \t\r")
		switch {
		case line == "":
		case strings.ContainsRune(line, '\r'):
			return SectionFile{}, invalidLine(i+1, "line",
				"contains a carriage return; put one key and its value on each line")
		case strings.HasPrefix(strings.TrimLeft(line, " \t"), "#"):
			comments = append(comments, strings.TrimLeft(line, " \t"))
		case line[0] == ' ' || line[0] == '\t':
			if err := f.addOption(comments, line, i+1, lists); err != nil {
				return SectionFile{}, err
			}
			comments = nil
		default:
			if err := f.addSection(comments, line, i+1, defined); err != nil {
				return SectionFile{}, err
			}
			comments = nil
		}
	}
	f.Trailer = comments
	return f, nil
}

func (f *SectionFile) addSection(comments []string, line string, n int, defined map[[2]string]int) error {
	m := sectionHeader.FindStringSubmatch(line)
	if m == nil {
		return invalidLine(n, "section",
			"invalid section header %q; use \"type: id\", and indent the lines that belong to the section", line)
	}
	s := Section{Comments: comments, Type: strings.ToLower(m[1]), ID: m[2], Line: n}
	if first, twice := defined[[2]string{s.Type, s.ID}]; twice {
		return invalidLine(n, "section", "%s: %s is already defined in line %d; remove one of the two",
			s.Type, s.ID, first)
	}
	defined[[2]string{s.Type, s.ID}] = n
	f.Sections = append(f.Sections, s)
	return nil
}

func (f *SectionFile) addOption(comments []string, line string, n int, lists []string) error {
	trimmed := strings.TrimLeft(line, " \t")
	key, value := trimmed, ""
	if i := strings.IndexAny(trimmed, " \t"); i >= 0 {
		key, value = trimmed[:i], strings.TrimLeft(trimmed[i:], " \t")
	}
	if len(f.Sections) == 0 {
		return invalidLine(n, key, "appears before the first section; add a header such as \"dir: nas\" above it")
	}
	if !optionKey.MatchString(key) {
		return invalidLine(n, "key", "invalid key %q; start with a letter, followed by letters, digits, '-' or '_'",
			key)
	}
	s := &f.Sections[len(f.Sections)-1]
	if i := s.index(key); i >= 0 && !slices.Contains(lists, key) {
		return invalidLine(n, key, "already set in line %d; remove one of the two", s.Options[i].Line)
	}
	s.Options = append(s.Options, Option{Comments: comments, Key: key, Value: value, Line: n})
	return nil
}

// Print formats the file as Proxmox VE does, with tab-indented options and a blank line between sections. It rejects a
// name, key or value that would not round-trip.
func (f SectionFile) Print() ([]byte, error) {
	var b strings.Builder
	for i, s := range f.Sections {
		if i > 0 {
			b.WriteByte('\n')
		}
		if err := s.print(&b); err != nil {
			return nil, err
		}
	}
	if len(f.Trailer) > 0 && len(f.Sections) > 0 {
		b.WriteByte('\n')
	}
	if err := printComments(&b, "", f.Trailer); err != nil {
		return nil, err
	}
	return []byte(b.String()), nil
}

func (s Section) print(b *strings.Builder) error {
	header := s.Type + ": " + s.ID
	if !sectionHeader.MatchString(header) {
		return model.Invalidf("section",
			"invalid section header %q: the type and ID must be single words without whitespace", header)
	}
	if err := printComments(b, "", s.Comments); err != nil {
		return err
	}
	b.WriteString(header + "\n")
	for _, o := range s.Options {
		if !optionKey.MatchString(o.Key) {
			return model.Invalidf("key", "invalid key %q; start with a letter, followed by letters, digits, '-' or '_'",
				o.Key)
		}
		if strings.ContainsAny(o.Value, "\r\n") {
			return model.Invalidf(o.Key, "must not contain line breaks")
		}
		if err := printComments(b, "\t", o.Comments); err != nil {
			return err
		}
		b.WriteString(strings.TrimRight("\t"+o.Key+" "+strings.Trim(o.Value, " \t"), " ") + "\n")
	}
	return nil
}

func printComments(b *strings.Builder, indent string, comments []string) error {
	for _, c := range comments {
		if !strings.HasPrefix(c, "#") || strings.ContainsAny(c, "\r\n") {
			return model.Invalidf("comment", "invalid comment %q: must be a single line that starts with '#'", c)
		}
		b.WriteString(indent + c + "\n")
	}
	return nil
}

func (s Section) index(key string) int {
	return slices.IndexFunc(s.Options, func(o Option) bool { return o.Key == key })
}

// Get returns the value of key; ok is false if the section does not have it.
func (s Section) Get(key string) (value string, ok bool) {
	if i := s.index(key); i >= 0 {
		return s.Options[i].Value, true
	}
	return "", false
}

// With returns a copy of s with key set, in place or at the end.
func (s Section) With(key, value string) Section {
	s.Options = slices.Clone(s.Options)
	if i := s.index(key); i >= 0 {
		s.Options[i].Value = value
	} else {
		s.Options = append(s.Options, Option{Key: key, Value: value})
	}
	return s
}

// Without returns a copy of s without key.
func (s Section) Without(key string) Section {
	s.Options = slices.DeleteFunc(slices.Clone(s.Options), func(o Option) bool { return o.Key == key })
	return s
}

// line returns the line number of key, or of the header if the key is unset.
func (s Section) line(key string) int {
	if i := s.index(key); i >= 0 {
		return s.Options[i].Line
	}
	return s.Line
}

// invalid returns an error for key with its line number.
func (s Section) invalid(key, format string, args ...any) error {
	return invalidLine(s.line(key), key, format, args...)
}

func invalidLine(line int, param, format string, args ...any) error {
	return &model.InvalidError{Param: param, Line: line, Msg: fmt.Sprintf(format, args...)}
}

// boolean parses Proxmox VE's spellings of true and false. A key without a value is true.
func (s Section) boolean(key string, absent bool) (bool, error) {
	v, ok := s.Get(key)
	if !ok {
		return absent, nil
	}
	switch strings.ToLower(v) {
	case "", "1", "yes", "on", "true":
		return true, nil
	case "0", "no", "off", "false":
		return false, nil
	}
	return false, s.invalid(key, "%q is not a boolean; use 1 or 0", v)
}

// list reads words separated by commas, semicolons or blanks.
func (s Section) list(key string) []string {
	v, ok := s.Get(key)
	if !ok {
		return nil
	}
	return SplitList(v)
}
