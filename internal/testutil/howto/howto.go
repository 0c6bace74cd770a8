// Package howto reads the shell commands of a how-to page, so that a test runs exactly what the manual tells users to
// run. It executes nothing itself: the tests in test/lab run the commands with testLab.HowTo on a node of the lab (a
// simulated cluster on one host).
package howto

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// Section hands out the commands below one heading, in order. Commands are the lines of indented code blocks and of
// fenced blocks marked sh; other fenced blocks, such as sample output, are ignored. A line that ends in a backslash
// continues on the next one.
type Section struct {
	t      testing.TB
	name   string
	blocks [][]string
}

// Open reads a section of a page in docs/how-to, up to the next heading of any level. The test fails if the section has
// no commands, or if one of them has not been taken when the test ends.
func Open(t testing.TB, page, heading string) *Section {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root(t), "docs", "how-to", page))
	if err != nil {
		t.Fatal(err)
	}
	return parse(t, page, string(text), heading)
}

func root(t testing.TB) string {
	t.Helper()
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir
		}
	}
	t.Fatal("the test does not run inside the repository")
	return ""
}

func parse(t testing.TB, page, text, heading string) *Section {
	t.Helper()
	s := &Section{t: t, name: page + ", section " + heading, blocks: blocks(text, heading)}
	if len(s.blocks) == 0 {
		t.Fatalf("%s: the heading is missing or has no commands", s.name)
	}
	t.Cleanup(func() {
		if len(s.blocks) > 0 && !t.Failed() && !t.Skipped() {
			t.Errorf("%s: the test did not run %q", s.name, slices.Concat(s.blocks...))
		}
	})
	return s
}

func blocks(text, heading string) (all [][]string) {
	var block []string
	var inside, fenced, shell, indented, blank bool
	flush := func() {
		if inside && len(block) > 0 {
			all = append(all, block)
		}
		block = nil
	}
	for line := range strings.Lines(text) {
		trimmed := strings.TrimSpace(line)
		language, fence := strings.CutPrefix(trimmed, "```")
		indented = !fenced && !fence && (indented || blank) &&
			(strings.HasPrefix(line, "    ") || indented && trimmed == "")
		blank = trimmed == ""
		switch last := len(block) - 1; {
		case fence:
			flush()
			fenced = !fenced
			shell = fenced && language == "sh"
		case !shell && !indented:
			flush()
			if !fenced && strings.HasPrefix(line, "#") {
				inside = strings.TrimLeft(trimmed, "# ") == heading
			}
		case last >= 0 && strings.HasSuffix(block[last], `\`):
			block[last] = strings.TrimSuffix(block[last], `\`) + trimmed
		case !blank && !strings.HasPrefix(trimmed, "#"):
			block = append(block, trimmed)
		}
	}
	flush()
	return all
}

// Command takes the next command. replace has pairs of a placeholder, such as KEY or n2, and its value. A placeholder
// matches whole words only, and the test fails if it does not occur.
func (s *Section) Command(replace ...string) string {
	s.t.Helper()
	return s.take(1, replace)[0]
}

// Block takes the remaining commands of the current code block, with the replacements that Command describes.
func (s *Section) Block(replace ...string) []string {
	s.t.Helper()
	return s.take(-1, replace)
}

// Skip drops the next command, which must start with prefix, and logs why the test cannot run it.
func (s *Section) Skip(prefix, reason string) {
	s.t.Helper()
	command := s.Command()
	if !strings.HasPrefix(command, prefix) {
		s.t.Fatalf("%s: the next command is %q, want %q", s.name, command, prefix)
	}
	s.t.Logf("%s: skipped %q: %s", s.name, command, reason)
}

func (s *Section) take(n int, replace []string) []string {
	s.t.Helper()
	if len(s.blocks) == 0 {
		s.t.Fatalf("%s: no command is left", s.name)
	}
	if n < 0 {
		n = len(s.blocks[0])
	}
	text := strings.Join(s.blocks[0][:n], "\x00")
	if s.blocks[0] = s.blocks[0][n:]; len(s.blocks[0]) == 0 {
		s.blocks = s.blocks[1:]
	}
	values := map[string]string{}
	var patterns []string
	for pair := range slices.Chunk(replace, 2) {
		pattern := wholeWord(pair[0])
		if len(pair) != 2 || !regexp.MustCompile(pattern).MatchString(text) {
			s.t.Fatalf("%s: placeholder %s has no value or does not occur in %q", s.name, pair[0], text)
		}
		values[pair[0]] = pair[1]
		patterns = append(patterns, pattern)
	}
	if len(patterns) > 0 { // in one pass, so that a value is never replaced again
		text = regexp.MustCompile(strings.Join(patterns, "|")).ReplaceAllStringFunc(text, func(p string) string {
			return values[p]
		})
	}
	return strings.Split(text, "\x00")
}

func wholeWord(placeholder string) string {
	pattern := regexp.QuoteMeta(placeholder)
	if regexp.MustCompile(`^\w`).MatchString(placeholder) {
		pattern = `\b` + pattern
	}
	if regexp.MustCompile(`\w$`).MatchString(placeholder) {
		pattern += `\b`
	}
	return pattern
}
