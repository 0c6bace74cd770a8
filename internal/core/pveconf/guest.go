package pveconf

import (
	"bytes"
	"crypto/sha1" //nolint:gosec // the digest of Proxmox VE's API is SHA-1; it detects changes and protects nothing
	"encoding/hex"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// Guest is a guest's configuration file. The zero value is an empty VM configuration. It is not safe for concurrent
// use.
type Guest struct {
	lines    []line // those above the first section
	sections []GuestSection
	// container selects the keys of lxc/ID.conf instead of those of qemu-server/ID.conf.
	container bool

	parsedDrives  memo[line, []Disk]
	parsedMounts  memo[line, []Mount]
	parsedPending memo[GuestSection, sectionConfig]
}

// NewGuest returns an empty configuration.
func NewGuest(kind model.GuestKind) *Guest { return &Guest{container: kind == model.CT} }

// Kind returns the kind of guest that the configuration describes.
func (g *Guest) Kind() model.GuestKind {
	if g.container {
		return model.CT
	}
	return model.VM
}

// line is one line of the file: an entry, a comment, or else blank.
type line struct {
	key, value string // of an entry
	comment    bool   // value then holds the comment's text
	raw        string // as read, including the line ending; "" if set since
	number     int    // in the file that was parsed, 0 if set since
}

// GuestSection is a section after the current configuration: a snapshot or the pending changes.
type GuestSection struct {
	Name string // as between the brackets: "before-upgrade", "PENDING"
	Text string // the lines below, verbatim
	head string // the header line, verbatim
	line int    // its number

	container bool
}

var (
	// These expressions are those of Proxmox VE's qemu-server.
	entryLine   = regexp.MustCompile(`^([a-z][a-z_\-]*\d*):\s*(.*\S)\s*$`)
	sectionLine = regexp.MustCompile(`^\[([^\]]*)\]\s*$`)
)

// ParseGuest parses a VM's configuration. It returns a *model.InvalidError with the line number for a malformed line, a
// duplicate key, or an invalid value of a known key. Unknown keys are kept. Sections are parsed later, by
// [Guest.Snapshots] and [Guest.Pending].
func ParseGuest(text []byte) (*Guest, error) { return ParseKind(model.VM, text) }

// ParseContainer is [ParseGuest] for a container's file.
func ParseContainer(text []byte) (*Guest, error) { return ParseKind(model.CT, text) }

// ParseAt is [ParseGuest] for the kind of guest that the file's store key names.
func ParseAt(key string, text []byte) (*Guest, error) { return ParseKind(model.KindOfKey(key), text) }

// ParseKind is [ParseGuest] for any kind of guest.
func ParseKind(kind model.GuestKind, text []byte) (*Guest, error) {
	g := NewGuest(kind)
	lines := strings.SplitAfter(string(text), "\n")
	// each node caches all guests' configurations, so drop the spare capacity
	defer func() { g.lines = slices.Clone(g.lines) }()
	for i, raw := range lines {
		if sectionLine.MatchString(strings.TrimRight(raw, "\r\n")) {
			return g, g.parseSections(lines[i:], i)
		}
		if err := g.parseLine(raw, i+1); err != nil {
			return nil, err
		}
	}
	return g, nil
}

func (g *Guest) parseLine(raw string, n int) error {
	text := strings.TrimRight(raw, "\r\n")
	if strings.TrimSpace(text) == "" {
		if raw != "" {
			g.lines = append(g.lines, line{raw: raw, number: n})
		}
		return nil
	}
	if comment, ok := strings.CutPrefix(text, "#"); ok {
		g.lines = append(g.lines, line{comment: true, value: decodeText(comment), raw: raw, number: n})
		return nil
	}
	if m := rawLine.FindStringSubmatch(text); g.container && m != nil {
		if l := (line{key: m[1], value: m[2], raw: raw, number: n}); !g.foldEnv(l) {
			g.lines = append(g.lines, l)
		}
		return nil
	}
	m := entryLine.FindStringSubmatch(text)
	if strings.TrimSpace(text) == "boot:" {
		m = []string{text, "boot", NoBoot}
	}
	if m == nil {
		return &model.InvalidError{
			Param: fmt.Sprintf("%.60q", text), Line: n,
			Msg: `invalid configuration line; use "key: value", "# description" or "[snapshot]"`,
		}
	}
	key, value := Canonical(m[1]), m[2]
	if key == "description" { // old versions stored it as a key
		g.lines = append(g.lines, line{comment: true, value: decodeText(value), raw: raw, number: n})
		return nil
	}
	if g.container && g.foldEnv(line{key: key, value: value, raw: raw}) {
		return nil
	}
	if i := g.find(key); i >= 0 {
		return &model.InvalidError{
			Param: key, Line: n,
			Msg: fmt.Sprintf("duplicate option, first set in line %d; remove one of the two", g.lines[i].number),
		}
	}
	if keys := KeysOf(g.Kind()); keys.Known(key) {
		if err := keys.Validate(key, value); err != nil {
			return atLine(err, key, n)
		}
	}
	g.lines = append(g.lines, line{key: key, value: value, raw: raw, number: n})
	return nil
}

// atLine adds the line to an error of Validate.
func atLine(err error, key string, n int) error {
	inv, ok := err.(*model.InvalidError) //nolint:errorlint // Validate returns it unwrapped
	if !ok {
		return &model.InvalidError{Param: key, Line: n, Msg: err.Error()}
	}
	return &model.InvalidError{Param: inv.Param, Line: n, Msg: inv.Msg}
}

// parseSections keeps everything from the first section on as it is.
func (g *Guest) parseSections(lines []string, before int) error {
	var text strings.Builder // of the last section
	for i, raw := range lines {
		m := sectionLine.FindStringSubmatch(strings.TrimRight(raw, "\r\n"))
		if m == nil {
			text.WriteString(raw)
			g.sections[len(g.sections)-1].Text = text.String()
			continue
		}
		for _, s := range g.sections {
			if strings.EqualFold(s.Name, m[1]) {
				return &model.InvalidError{
					Param: "[" + m[1] + "]", Line: before + i + 1, Msg: "duplicate section; remove one of the two",
				}
			}
		}
		g.sections = append(g.sections, GuestSection{
			Name: m[1], head: raw, line: before + i + 1, container: g.container,
		})
		text.Reset()
	}
	return nil
}

// Bytes prints the file. Lines and sections that were not changed are as they were read.
func (g *Guest) Bytes() []byte {
	var b bytes.Buffer
	for _, l := range g.lines {
		endLine(&b)
		b.WriteString(l.print())
	}
	for _, s := range g.sections {
		endLine(&b)
		b.WriteString(s.head + s.Text)
	}
	return b.Bytes()
}

// endLine adds the missing newline to a former last line.
func endLine(b *bytes.Buffer) {
	if b.Len() > 0 && b.Bytes()[b.Len()-1] != '\n' {
		b.WriteByte('\n')
	}
}

func (l line) print() string {
	switch {
	case l.raw != "":
		return l.raw
	case l.comment:
		return "#" + encodeText(l.value) + "\n"
	}
	return l.key + ": " + strings.TrimLeft(l.value, NoBoot) + "\n"
}

// Digest returns the hexadecimal SHA-1 of a file, as the API reports it.
func Digest(file []byte) string {
	sum := sha1.Sum(file) //nolint:gosec // see the import
	return hex.EncodeToString(sum[:])
}

// CheckDigest returns model.ErrConflict, with Proxmox VE's message, if digest does not match file. An empty digest
// always matches.
func CheckDigest(file []byte, digest string) error {
	if digest != "" && digest != Digest(file) && digest != GuestDigest(file) {
		return model.Errorf(model.ErrConflict,
			"detected modified configuration - file changed by other user? Try again.")
	}
	return nil
}

// find returns the index of an entry's line, or -1.
func (g *Guest) find(key string) int {
	key = Canonical(key)
	return slices.IndexFunc(g.lines, func(l line) bool { return l.key == key && key != "" })
}

// Keys lists the keys in the order of the file; "description" comes first if there is one. Raw lxc.* keys
// are left out.
func (g *Guest) Keys() []string {
	var keys []string
	if g.Description() != "" {
		keys = append(keys, "description")
	}
	for _, l := range g.lines {
		if l.key != "" && !isRawKey(l.key) {
			keys = append(keys, l.key)
		}
	}
	return keys
}

// Values returns the current configuration without sections.
func (g *Guest) Values() map[string]string {
	m := make(map[string]string, len(g.lines))
	for _, k := range g.Keys() {
		m[k], _ = g.Get(k)
	}
	return m
}

// Sections lists the snapshots and pending changes that the file holds.
func (g *Guest) Sections() []GuestSection { return append([]GuestSection(nil), g.sections...) }

// Get returns the stored value of key.
func (g *Guest) Get(key string) (string, bool) {
	if key == "description" {
		text := g.Description()
		return text, text != ""
	}
	if i := g.find(key); i >= 0 {
		return g.lines[i].value, true
	}
	return "", false
}

// Set validates value and sets key, in place or at the end. On error it returns a *model.InvalidError and leaves g
// unchanged.
func (g *Guest) Set(key, value string) error {
	if key == "description" {
		return g.setDescription(value)
	}
	value = strings.TrimSpace(value)
	if value == "" && key == "boot" {
		value = NoBoot
	}
	if value == "" {
		return model.Invalidf(key, "the value must not be empty; delete the option instead")
	}
	if strings.ContainsAny(value, "\r\n") || strings.Contains(value, "\x00") && key != "env" {
		return model.Invalidf(key, "the value must not contain line breaks")
	}
	if err := KeysOf(g.Kind()).Validate(key, value); err != nil {
		return err
	}
	i := g.find(key)
	switch {
	case i < 0:
		g.insert(g.end(), line{key: Canonical(key), value: value})
	case g.lines[i].value != value:
		g.lines[i] = line{key: g.lines[i].key, value: value}
	}
	return nil
}

// end is where a new entry goes: after the last line that is not blank.
func (g *Guest) end() int {
	for i, v := range slices.Backward(g.lines) {
		if v.key != "" || v.comment {
			return i + 1
		}
	}
	return 0
}

func (g *Guest) insert(at int, lines ...line) { g.lines = slices.Insert(g.lines, at, lines...) }

func (g *Guest) setDescription(text string) error {
	if err := Validate("description", text); err != nil {
		return err
	}
	if text = strings.TrimRight(text, " \t\r\n"); text == g.Description() {
		return nil
	}
	at := max(0, slices.IndexFunc(g.lines, func(l line) bool { return l.comment }))
	g.Delete("description")
	var lines []line
	for one := range strings.Lines(text) {
		lines = append(lines, line{comment: true, value: strings.TrimSuffix(one, "\n")})
	}
	g.insert(at, lines...)
	return nil
}

// Delete removes key and reports whether it was there.
func (g *Guest) Delete(key string) bool {
	key = Canonical(key)
	before := len(g.lines)
	g.lines = slices.DeleteFunc(g.lines, func(l line) bool {
		return l.comment && key == "description" || l.key != "" && l.key == key
	})
	return len(g.lines) < before
}

// Clone returns a copy that can be changed without affecting g.
func (g *Guest) Clone() *Guest {
	next := &Guest{lines: slices.Clone(g.lines), sections: slices.Clone(g.sections), container: g.container}
	next.parsedDrives.inherit(&g.parsedDrives)
	next.parsedMounts.inherit(&g.parsedMounts)
	next.parsedPending.inherit(&g.parsedPending)
	return next
}

const hexDigits = "0123456789ABCDEF"

// encodeText escapes what Proxmox VE escapes in a description line: ':', control characters and bytes above '~'. So
// that the text round-trips, it also escapes a '%' that would be read as an escape.
func encodeText(s string) string {
	var b strings.Builder
	for i := 0; i < len(s); i++ {
		c := s[i]
		_, escape := unhex(s, i)
		if c < 0x20 || c > 0x7e || c == ':' || escape {
			b.Write([]byte{'%', hexDigits[c>>4], hexDigits[c&15]})
		} else {
			b.WriteByte(c)
		}
	}
	return b.String()
}

// decodeText undoes encodeText; a '%' without two hexadecimal digits stays.
func decodeText(s string) string {
	var b strings.Builder
	for i := 0; i < len(s); i++ {
		if c, ok := unhex(s, i); ok {
			b.WriteByte(c)
			i += 2
		} else {
			b.WriteByte(s[i])
		}
	}
	return b.String()
}

// unhex reads the escape at s[i].
func unhex(s string, i int) (byte, bool) {
	if s[i] != '%' || i+2 >= len(s) {
		return 0, false
	}
	b, err := hex.DecodeString(s[i+1 : i+3])
	if err != nil {
		return 0, false
	}
	return b[0], true
}
