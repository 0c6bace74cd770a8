package handlebars

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"
)

// maxDepth bounds the nesting of blocks and subexpressions, and with it the recursion.
const maxDepth = 100

// node is literal text, a placeholder or a block.
type node struct {
	text string
	expr *expr // nil for text
	// block is set if expr names a block helper. names are those in "as |value key|".
	block           bool
	names           []string
	body, otherwise []node
}

type tagKind int

const (
	tagNone tagKind = iota // the end of the template
	tagValue
	tagComment
	tagOpen
	tagElse
	tagClose
)

// tag is the content of one pair of double braces.
type tag struct {
	kind                tagKind
	expr                *expr    // nil for a comment and a plain else
	names               []string // of a block
	closes              string
	trimLeft, trimRight bool
}

type parser struct {
	source  string
	rest    string // the unread end of source
	helpers map[string]Helper
	depth   int
}

func parse(source string, helpers map[string]Helper) ([]node, error) {
	p := &parser{source: source, rest: source, helpers: helpers}
	nodes, end, err := p.nodes()
	if err == nil && end.kind != tagNone {
		err = errors.New("{{else}} or a closing tag is outside a block; open one first, as in {{#if VALUE}}")
	}
	if read := source[:len(source)-len(p.rest)]; err != nil && strings.Contains(read, "\n") {
		err = fmt.Errorf("line %d: %w", strings.Count(strings.TrimRight(read, "\n"), "\n")+1, err)
	}
	return nodes, err
}

func (p *parser) skip(prefix string) (found bool) {
	p.rest, found = strings.CutPrefix(p.rest, prefix)
	return found
}

func (p *parser) skipSpace() { p.rest = strings.TrimLeftFunc(p.rest, unicode.IsSpace) }

// nest enters a block or a subexpression. The caller decrements depth when it leaves.
func (p *parser) nest() error {
	if p.depth++; p.depth > maxDepth {
		return fmt.Errorf("blocks and subexpressions are nested more than %d deep", maxDepth)
	}
	return nil
}

// nodes reads up to the next else or closing tag, and returns that too.
func (p *parser) nodes() (out []node, end tag, err error) {
	for {
		text, t, err := p.next()
		if err != nil {
			return nil, t, err
		}
		out = append(out, node{text: text})
		switch t.kind {
		case tagComment:
		case tagValue:
			out = append(out, node{expr: t.expr})
		case tagOpen:
			n, err := p.block(t, t.expr.helper)
			if err != nil {
				return nil, t, err
			}
			out = append(out, n)
		default:
			return out, t, nil
		}
	}
}

// block reads from after open to the closing tag of name, which all links of an "else if" chain share.
func (p *parser) block(open tag, name string) (n node, err error) {
	if err := p.nest(); err != nil {
		return n, err
	}
	defer func() { p.depth-- }()
	n = node{expr: open.expr, block: true, names: open.names}
	var end tag
	n.body, end, err = p.nodes()
	switch {
	case err != nil || end.kind != tagElse:
	case end.expr != nil:
		chained, err := p.block(end, name)
		n.otherwise = []node{chained}
		return n, err
	default:
		n.otherwise, end, err = p.nodes()
	}
	if err == nil && end.closes != name {
		err = fmt.Errorf("the block {{#%s}} lacks its closing {{/%[1]s}}", name)
	}
	return n, err
}

// next reads text and the tag after it, and removes the whitespace that the tag claims.
func (p *parser) next() (text string, t tag, err error) {
	if text, err = p.text(); err != nil || p.rest == "" {
		return text, t, err
	}
	before := strings.TrimRight(p.source[:len(p.source)-len(p.rest)], " \t")
	if t, err = p.tag(); err != nil {
		return "", t, err
	}
	after, startsLine := strings.TrimLeft(p.rest, " \t\r"), before == "" || strings.HasSuffix(before, "\n")
	if t.kind != tagValue && startsLine && (after == "" || after[0] == '\n') { // such a line leaves no empty one
		text, p.rest = strings.TrimRight(text, " \t"), strings.TrimPrefix(after, "\n")
	}
	if t.trimLeft {
		text = strings.TrimRightFunc(text, unicode.IsSpace)
	}
	if t.trimRight {
		p.skipSpace()
	}
	return text, t, nil
}

// text reads up to the next tag. Escaped braces and raw blocks are text.
func (p *parser) text() (string, error) {
	var out strings.Builder
	for {
		text, _, found := strings.Cut(p.rest, "{{")
		p.rest = p.rest[len(text):]
		literal, escaped := strings.CutSuffix(text, `\`)
		switch {
		case found && escaped:
			p.skip("{{")
			out.WriteString(literal + "{{")
		case p.skip("{{{{raw}}}}"):
			raw, rest, closed := strings.Cut(p.rest, "{{{{/raw}}}}")
			if p.rest = rest; !closed {
				return "", errors.New("the raw block lacks its closing {{{{/raw}}}}")
			}
			out.WriteString(text + raw)
		default:
			return out.String() + text, nil
		}
	}
}

func (p *parser) tag() (t tag, err error) {
	p.skip("{{")
	t.trimLeft = p.skip("~")
	if p.skip("!") {
		return p.comment(t)
	}
	ends := []string{"}}", "~}}"}
	if p.skip("{") {
		ends, t.trimLeft = []string{"}}}", "~}}}", "}~}}"}, p.skip("~") || t.trimLeft
	}
	p.skipSpace()
	switch {
	case p.skip("#*"), p.skip("#>"), p.skip(">"), p.skip("*"):
		return t, errors.New("partials and decorators are not supported; write their text in place")
	case p.skip("/"):
		p.skipSpace()
		t.kind, t.closes = tagClose, p.word()
	case p.skip("#"):
		t.kind = tagOpen
		err = p.blockHead(&t)
	case p.skip("^"), p.skipWord("else"):
		if t.kind = tagElse; !p.atEnd() {
			err = p.blockHead(&t)
		}
	default:
		p.skip("&")
		t.kind = tagValue
		t.expr, err = p.call()
	}
	if err != nil {
		return t, err
	}
	p.skipSpace()
	at := slices.IndexFunc(ends, p.skip)
	if at < 0 {
		return t, fmt.Errorf("a placeholder lacks its closing %s", ends[0])
	}
	t.trimRight = at > 0
	return t, nil
}

func (p *parser) comment(t tag) (tag, error) {
	long := p.skip("--")
	for {
		text, rest, closed := strings.Cut(p.rest, "}}")
		if !closed {
			return t, errors.New("a comment lacks its closing braces")
		}
		p.rest, t.kind = rest, tagComment
		if text, t.trimRight = strings.CutSuffix(text, "~"); !long || strings.HasSuffix(text, "--") {
			return t, nil
		}
	}
}

// blockHead reads "each fields as |value key|" and the like.
func (p *parser) blockHead(t *tag) (err error) {
	p.skipSpace()
	t.expr = &expr{helper: p.word()}
	if !slices.Contains([]string{"if", "unless", "each", "with"}, t.expr.helper) {
		return fmt.Errorf("unknown block %q; use if, unless, each or with, as in {{#if (eq A B)}}", t.expr.helper)
	}
	if err := p.arguments(t.expr); err != nil {
		return err
	}
	if len(t.expr.args) != 1 {
		return fmt.Errorf("%s takes one value; put a comparison in parentheses, as in (eq A B)", t.expr.helper)
	}
	if !p.skip("|") {
		return nil
	}
	names, rest, closed := strings.Cut(p.rest, "|")
	if p.rest, t.names = rest, strings.Fields(names); !closed || len(t.names) == 0 || len(t.names) > 2 {
		return errors.New("invalid block parameters; use a form such as {{#each fields as |value key|}}")
	}
	return nil
}
