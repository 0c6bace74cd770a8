package handlebars

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode"
)

// expr is a call of a helper, a path or a literal.
type expr struct {
	helper string
	args   []*expr
	// includeZero makes 0 true in the block that the expression opens.
	includeZero bool

	path    *path
	literal any
}

// path names a value.
type path struct {
	size int // of its text
	// up counts the "../" at the start. With explicit, it began with "this" or ".", and is no block parameter.
	up       int
	explicit bool
	segments []string
}

// atEnd skips whitespace, and reports whether no argument follows.
func (p *parser) atEnd() bool {
	p.skipSpace()
	return p.rest == "" || strings.ContainsRune("}~)|", rune(p.rest[0]))
}

var (
	wordPattern    = regexp.MustCompile(`^(?:\[[^\[\]}]*\]|[^\s\v\x{85}\p{Z}(){}~|])*`)
	segmentPattern = regexp.MustCompile(`^(?:\[([^\[\]]*)\]|([^./]*))[./]?`)
	singleQuoted   = regexp.MustCompile(`^'((?:[^'\\]|\\.)*)'`)
)

func (p *parser) word() string {
	word := wordPattern.FindString(p.rest)
	p.rest = p.rest[len(word):]
	return word
}

func (p *parser) skipWord(word string) bool {
	return wordPattern.FindString(p.rest) == word && p.skip(word)
}

// call reads a value, or a helper with its arguments.
func (p *parser) call() (*expr, error) {
	p.skipSpace()
	name := wordPattern.FindString(p.rest)
	first, err := p.argument()
	if err != nil || p.atEnd() {
		return first, err
	}
	e := &expr{helper: name}
	fewest, most := 1, 1
	if b, ok := builtins()[name]; ok {
		fewest, most = b.fewest, b.most
	} else if p.helpers[name] == nil {
		known := slices.Concat(slices.Sorted(maps.Keys(p.helpers)), slices.Sorted(maps.Keys(builtins())))
		return nil, fmt.Errorf("unknown helper %q; use %s", name, strings.Join(known, ", "))
	}
	if err := p.arguments(e); err != nil {
		return nil, err
	}
	if n := len(e.args); n < fewest || n > most {
		return nil, fmt.Errorf("the helper %s takes %d values, not %d; put an inner call in parentheses",
			name, fewest, n)
	}
	return e, nil
}

func (p *parser) arguments(e *expr) error {
	for !p.atEnd() {
		switch {
		case p.skipWord("as"):
		case p.skipWord("includeZero=true"):
			e.includeZero = true
		case p.skipWord("includeZero=false"):
		default:
			arg, err := p.argument()
			if err != nil {
				return err
			}
			e.args = append(e.args, arg)
		}
	}
	return nil
}

func (p *parser) argument() (*expr, error) {
	if p.skip("(") {
		return p.subexpression()
	}
	if m := singleQuoted.FindStringSubmatch(p.rest); m != nil {
		p.skip(m[0])
		return &expr{literal: Literal(strings.NewReplacer(`\'`, `'`, `\\`, `\`, `\n`, "\n").Replace(m[1]))}, nil
	}
	word := wordPattern.FindString(p.rest)
	if value, size, ok := decodeLiteral(p.rest, word); ok {
		p.rest = p.rest[size:]
		return &expr{literal: value}, nil
	}
	if word == "" || strings.ContainsAny(word[:1], `"'\`) {
		return nil, errors.New(`expected a name, a number or "quoted text" in a placeholder`)
	}
	p.skip(word)
	return &expr{path: parsePath(word)}, nil
}

func (p *parser) subexpression() (*expr, error) {
	if err := p.nest(); err != nil {
		return nil, err
	}
	defer func() { p.depth-- }()
	e, err := p.call()
	if err == nil && !p.skip(")") {
		err = errors.New("a subexpression lacks its closing parenthesis")
	}
	return e, err
}

// maxListLiteral bounds a list or an object in a template, in bytes. Each "[" is first tried as one.
const maxListLiteral = 1024

// decodeLiteral reads a JSON value at the start of text, unless it is only the start of word, as "null" in "nullable".
func decodeLiteral(text, word string) (value any, size int, ok bool) {
	startsJSON := func(r rune) bool { return unicode.IsDigit(r) || strings.ContainsRune(`"[{-tfn`, r) }
	if text == "" || !startsJSON(rune(text[0])) {
		return nil, 0, false
	}
	if text[0] != '"' {
		text = text[:min(len(text), maxListLiteral)]
	}
	d := json.NewDecoder(strings.NewReader(text))
	if d.Decode(&value) != nil {
		return nil, 0, false
	}
	if s, isText := value.(string); isText {
		return Literal(s), int(d.InputOffset()), true
	}
	return value, int(d.InputOffset()), int(d.InputOffset()) >= len(word)
}

func parsePath(word string) *path {
	p := &path{size: len(word)}
	for word == ".." || strings.HasPrefix(word, "../") {
		p.up, word = p.up+1, word[min(3, len(word)):]
	}
	if word == "." || strings.HasPrefix(word, "./") {
		word = "this" + word[1:]
	}
	for more := word != ""; more; {
		m := segmentPattern.FindStringSubmatch(word)
		word, more = word[len(m[0]):], len(m[0]) < len(word) || strings.HasSuffix(m[0], ".")
		p.segments = append(p.segments, m[1]+strings.Trim(m[2], "[]"))
	}
	if p.explicit = len(p.segments) > 0 && p.segments[0] == "this"; p.explicit {
		p.segments = p.segments[1:]
	}
	return p
}
