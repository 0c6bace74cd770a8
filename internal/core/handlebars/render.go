// Package handlebars renders the Handlebars templates of notifications, in the dialect of the Rust library that Proxmox
// VE uses: paths, literals, subexpressions, comments, whitespace control, the blocks if, unless, each and with, and
// that library's comparison helpers. It has no partials.
//
// Templates come from users and run in Sauh's daemon, so output, work and recursion are bounded, and the caller decides
// how each value is encoded. The Go libraries offer neither. A value is never expanded again. Start reading with
// [Render].
package handlebars

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// MaxOutput bounds the output of a template, in bytes. The results of helpers count too, and so does each step.
const MaxOutput = 1 << 20

// stepCost is the amount charged against MaxOutput for each placeholder and loop iteration, so that loops without
// output end too.
const stepCost = 16

// Helper computes a value from one argument.
type Helper func(value any) (any, error)

// Options adapt [Render] to its use.
type Options struct {
	Helpers map[string]Helper
	// Print returns the text for the value of a placeholder, with or without triple braces.
	Print func(value any) (string, error)
	// Undefined returns the value for a path, such as "a.b", that the data does not have.
	Undefined func(path string) any
}

// Render expands a template. The data consists of nil, booleans, numbers, text, []any and map[string]any; other values
// are false. Syntax errors and unknown helpers are found in every branch, also in those that are not taken.
func Render(template string, data map[string]any, o Options) (string, error) {
	nodes, err := parse(template, o.Helpers)
	if err != nil {
		return "", err
	}
	r := &renderer{Options: o, builtins: builtins(), frames: []frame{{value: data}}}
	if err := r.render(nodes); err != nil {
		return "", err
	}
	return r.out.String(), nil
}

// frame is the context of the template, of a with block, or of one round of an each block.
type frame struct {
	value any
	// locals has the block parameters, and @key, @index, @first and @last.
	locals map[string]any
}

type renderer struct {
	Options
	builtins map[string]builtin
	frames   []frame
	out      strings.Builder
	spent    int
}

func (r *renderer) spend(n int) error {
	if r.spent += n; r.spent > MaxOutput {
		return fmt.Errorf("the template produces more than %d MiB; use fewer loops and placeholders", MaxOutput>>20)
	}
	return nil
}

func (r *renderer) render(nodes []node) error {
	for _, n := range nodes {
		var err error
		switch {
		case n.block:
			err = r.block(n)
		case n.expr != nil:
			err = r.placeholder(n.expr)
		default:
			err = r.write(n.text)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (r *renderer) write(text string) error {
	r.out.WriteString(text)
	return r.spend(len(text) + 1)
}

func (r *renderer) placeholder(e *expr) error {
	value, err := r.evaluate(e)
	if err != nil {
		return err
	}
	text, err := r.Print(value)
	if err != nil {
		return err
	}
	return r.write(text)
}

func (r *renderer) block(n node) error {
	value, err := r.evaluate(n.expr.args[0])
	if err != nil {
		return err
	}
	_, isNumber := Number(value)
	holds := truthy(value) || isNumber && n.expr.includeZero
	switch name := n.expr.helper; {
	case name == "if" && holds, name == "unless" && !holds:
		return r.render(n.body)
	case name == "with" && holds:
		return r.within(n, value, map[string]any{})
	case name == "each":
		return r.each(n, value)
	}
	return r.render(n.otherwise)
}

func (r *renderer) each(n node, value any) error {
	list, _ := value.([]any)
	members, _ := value.(map[string]any)
	keys := slices.Sorted(maps.Keys(members))
	for _, key := range keys {
		list = append(list, members[key])
	}
	if len(list) == 0 {
		return r.render(n.otherwise)
	}
	for i, item := range list {
		locals := map[string]any{"@index": i, "@key": i, "@first": i == 0, "@last": i == len(list)-1}
		if len(keys) > 0 {
			locals["@key"] = keys[i]
		}
		if err := r.within(n, item, locals); err != nil {
			return err
		}
	}
	return nil
}

// within renders the body of a block with value as its context.
func (r *renderer) within(n node, value any, locals map[string]any) error {
	for i, name := range n.names {
		locals[name] = []any{value, locals["@key"]}[i]
	}
	if err := r.spend(stepCost); err != nil {
		return err
	}
	r.frames = append(r.frames, frame{value, locals})
	defer func() { r.frames = r.frames[:len(r.frames)-1] }()
	return r.render(n.body)
}

func (r *renderer) evaluate(e *expr) (value any, err error) {
	if err := r.spend(stepCost); err != nil {
		return nil, err
	}
	switch {
	case e.path != nil:
		return r.resolve(e.path), r.spend(e.path.size)
	case e.helper == "":
		return e.literal, nil
	}
	args := make([]any, len(e.args))
	for i, arg := range e.args {
		if args[i], err = r.evaluate(arg); err != nil {
			return nil, err
		}
	}
	if b, ok := r.builtins[e.helper]; ok {
		return b.call(args), nil
	}
	if value, err = r.Helpers[e.helper](args[0]); err != nil {
		return nil, err
	}
	return value, r.spend(length(value))
}

func (r *renderer) resolve(p *path) any {
	frames := r.frames[:max(1, len(r.frames)-p.up)]
	value, segments := frames[len(frames)-1].value, p.segments
	if len(segments) > 0 && !p.explicit {
		for _, f := range frames { // the innermost one wins
			if local, ok := f.locals[p.segments[0]]; ok {
				value, segments = local, p.segments[1:]
			}
		}
		if p.segments[0] == "@root" {
			value, segments = frames[0].value, p.segments[1:]
		}
	}
	for i, segment := range segments {
		if member, ok := child(value, strings.Join(segments[i:], ".")); ok { // a key may contain dots
			return member
		}
		var ok bool
		if value, ok = child(value, segment); !ok {
			return r.Undefined(strings.Join(segments, "."))
		}
	}
	return value
}
