// Package netconf reads, edits and validates /etc/network/interfaces as ifupdown2 interprets it. It does no I/O.
//
// Invariant: an edit changes only the lines that it must. Every other byte of the file stays, including stanzas,
// options and comments that this package does not understand. Sourced files are read but never edited.
//
// Start reading with [Parse] and [Config.Create]. [Config.ForReload] and [Removals] prepare a reload.
package netconf

import (
	"fmt"
	"slices"
	"strings"
)

// Source is a file that the main file includes.
type Source struct{ Name, Text string }

// Reader returns the files that a "source" pattern matches, or those of a "source-directory" if directory is set.
// from is the name of the including file, "" for the main file.
type Reader func(from, pattern string, directory bool) ([]Source, error)

// maxDepth ends a loop of files that source each other.
const maxDepth = 8

// Config is a parsed interfaces file. It is immutable: an edit returns a new one.
type Config struct {
	// lines are those of the main file; the lines of a sourced file follow the line that sources it.
	lines []line
	eol   string
}

// line is a logical line: continuation lines are part of it.
type line struct {
	raw   string // as in the file, with its line end
	words []string
	file  string // "" for the main file
}

func newLine(raw, file string) line {
	text := strings.TrimPrefix(strings.ReplaceAll(raw, `\`, " "), "\ufeff")
	return line{raw: raw, words: strings.Fields(text), file: file}
}

func (l line) blank() bool   { return len(l.words) == 0 }
func (l line) comment() bool { return !l.blank() && l.words[0][0] == '#' }

// key is the first word. ifupdown2 treats underscores in it as hyphens.
func (l line) key() string {
	if l.blank() {
		return ""
	}
	return strings.ReplaceAll(l.words[0], "_", "-")
}

func (l line) value() string { return strings.Join(l.words[1:], " ") }

// keyword reports whether the line ends the stanza before it.
func (l line) keyword() bool {
	switch l.key() {
	case "iface", "vlan", "auto", "mapping", "source", "source-directory", "rename", "no-auto-down", "no-scripts":
		return true
	}
	return strings.HasPrefix(l.key(), "allow-")
}

// isAutostart reports whether the line lists interfaces that come up automatically.
func (l line) isAutostart() bool {
	return l.key() == "auto" || l.key() == "allow-auto" || l.key() == "allow-hotplug"
}

// Parse accepts any text; its errors are those of read, which may be nil to ignore sourced files.
func Parse(text string, read Reader) (*Config, error) {
	c := &Config{eol: "\n"}
	if first, _, _ := strings.Cut(text, "\n"); strings.HasSuffix(first, "\r") {
		c.eol = "\r\n"
	}
	return c, c.add(Source{Text: text}, read, 0)
}

func (c *Config) add(s Source, read Reader, depth int) error {
	if depth > maxDepth {
		return fmt.Errorf("%s is sourced in a loop; remove the source line that includes it again", s.Name)
	}
	for _, raw := range logicalLines(s.Text) {
		l := newLine(raw, s.Name)
		c.lines = append(c.lines, l)
		if read == nil || !l.sources() {
			continue
		}
		sources, err := read(s.Name, l.words[1], l.key() == "source-directory")
		if err != nil {
			return err
		}
		for _, sourced := range sources {
			if err := c.add(sourced, read, depth+1); err != nil {
				return err
			}
		}
	}
	return nil
}

func (l line) sources() bool {
	return len(l.words) > 1 && (l.key() == "source" || l.key() == "source-directory")
}

// logicalLines splits text as ifupdown2 does: a single carriage return ends a line too, and a backslash joins its line
// with the next one that is not blank.
func logicalLines(text string) []string {
	var out []string
	start := 0
	for i := range len(text) {
		ends := text[i] == '\n' || text[i] == '\r' && !strings.HasPrefix(text[i:], "\r\n")
		if ends && !continues(text[start:i+1]) {
			out, start = append(out, text[start:i+1]), i+1
		}
	}
	if start < len(text) {
		out = append(out, text[start:])
	}
	return out
}

func continues(raw string) bool { return strings.HasSuffix(strings.TrimSpace(raw), `\`) }

// String returns the text of the main file.
func (c *Config) String() string {
	var b strings.Builder
	for _, l := range c.lines {
		if l.file == "" {
			b.WriteString(l.raw)
		}
	}
	return b.String()
}

func (c *Config) clone() *Config { return &Config{lines: slices.Clone(c.lines), eol: c.eol} }

// stanza is an "iface" line with its options, as indexes into the lines. It is invalid after an insertion or deletion.
type stanza struct {
	name, family, method string
	// The options lie between head and body, and the interface's comment between body and end.
	head, body, end int
}

func (c *Config) stanzas() []stanza {
	var out []stanza
	for i, l := range c.lines {
		if l.key() != "iface" || len(l.words) < 2 {
			continue
		}
		words := append(slices.Clone(l.words), "", "")
		s := stanza{name: words[1], family: words[2], method: words[3], head: i, body: i + 1}
		inFile := func(j int) bool { return j < len(c.lines) && c.lines[j].file == l.file }
		for j := i + 1; inFile(j) && !c.lines[j].keyword(); j++ {
			if !c.lines[j].blank() && !c.lines[j].comment() {
				s.body = j + 1
			}
		}
		for s.end = s.body; inFile(s.end) && c.lines[s.end].comment(); {
			s.end++
		}
		if inFile(s.end) && c.lines[s.end].keyword() {
			s.end = s.body // the comment introduces what follows
		}
		out = append(out, s)
	}
	return out
}

func (c *Config) stanzasOf(name string) []stanza {
	return slices.DeleteFunc(c.stanzas(), func(s stanza) bool { return s.name != name })
}

// find returns the indexes of the stanza's options that have one of the keys.
func (c *Config) find(s stanza, keys ...string) []int {
	var out []int
	for i := s.head + 1; i < s.body; i++ {
		if slices.Contains(keys, c.lines[i].key()) {
			out = append(out, i)
		}
	}
	return out
}

// insert adds lines to the main file before index at.
func (c *Config) insert(at int, texts ...string) {
	for i := at - 1; i >= 0; i-- {
		if c.lines[i].file == "" {
			if raw := c.lines[i].raw; !strings.HasSuffix(raw, "\n") && !strings.HasSuffix(raw, "\r") {
				c.lines[i].raw += c.eol
			}
			break
		}
	}
	for i, text := range texts {
		c.lines = slices.Insert(c.lines, at+i, newLine(text+c.eol, ""))
	}
}

// replace gives line i new words and keeps its indentation.
func (c *Config) replace(i int, words ...string) {
	if !slices.Equal(c.lines[i].words, words) {
		c.lines[i] = newLine(indentOf(c.lines[i])+strings.Join(words, " ")+c.eol, "")
	}
}

func (c *Config) delete(from, to int) { c.lines = slices.Delete(c.lines, from, to) }

func indentOf(l line) string { return l.raw[:len(l.raw)-len(strings.TrimLeft(l.raw, " \t"))] }

// addOption appends an option to a stanza, indented like the others.
func (c *Config) addOption(s stanza, key, value string) {
	indent := "\t"
	if s.body > s.head+1 {
		indent = indentOf(c.lines[s.body-1])
	}
	c.insert(s.body, indent+key+" "+value)
}

// addStanza appends a stanza to the main file.
func (c *Config) addStanza(head string) {
	if n := len(c.lines); n > 0 && (!c.lines[n-1].blank() || c.lines[n-1].file != "") {
		c.insert(n, "")
	}
	c.insert(len(c.lines), head)
}
