package handlebars

import (
	"cmp"
	"math"
	"reflect"
	"slices"
	"strconv"
)

// Literal is text that the template's author wrote. String literals in a template have this type.
type Literal string

// Safe is text that a helper has encoded.
type Safe string

// Text returns a string, a [Literal] or a [Safe] as a string.
func Text(v any) (text string, ok bool) {
	switch v := v.(type) {
	case string:
		return v, true
	case Literal:
		return string(v), true
	case Safe:
		return string(v), true
	}
	return "", false
}

// Number returns an int, an int64 or a float64 as a float64.
func Number(v any) (n float64, ok bool) {
	switch v := v.(type) {
	case int:
		return float64(v), true
	case int64:
		return float64(v), true
	case float64:
		return v, true
	}
	return 0, false
}

func length(v any) int {
	switch v := v.(type) {
	case []any:
		return len(v)
	case map[string]any:
		return len(v)
	}
	text, _ := Text(v)
	return len(text)
}

func truthy(v any) bool {
	n, _ := Number(v)
	on, _ := v.(bool)
	return on || n != 0 || length(v) > 0
}

func falsy(v any) bool { return !truthy(v) }

// child returns a member of a map or an element of a list.
func child(v any, key string) (any, bool) {
	switch v := v.(type) {
	case map[string]any:
		member, ok := v[key]
		return member, ok
	case []any:
		if i, err := strconv.Atoi(key); err == nil && i >= 0 && i < len(v) {
			return v[i], true
		}
	}
	return nil, false
}

func equal(a, b any) bool {
	plain := func(v any) any {
		if text, ok := Text(v); ok {
			return text
		} else if n, ok := Number(v); ok {
			return n
		}
		return v
	}
	return reflect.DeepEqual(plain(a), plain(b))
}

// compare orders two texts, or two numbers of which one may be given as text.
func compare(a, b any) (order int, ok bool) {
	textA, isTextA := Text(a)
	textB, isTextB := Text(b)
	if isTextA && isTextB {
		return cmp.Compare(textA, textB), true
	}
	number := func(v any, text string) (float64, bool) {
		if n, err := strconv.ParseFloat(text, 64); err == nil {
			return n, true
		}
		return Number(v)
	}
	x, isNumberA := number(a, textA)
	y, isNumberB := number(b, textB)
	return cmp.Compare(x, y), isNumberA && isNumberB
}

// builtin is a helper that every template has, with the number of its arguments.
type builtin struct {
	fewest, most int
	call         func(args []any) any
}

func builtins() map[string]builtin {
	ordered := func(orders ...int) builtin {
		return builtin{2, 2, func(a []any) any {
			order, ok := compare(a[0], a[1])
			return ok && slices.Contains(orders, order)
		}}
	}
	return map[string]builtin{
		"eq": {2, 2, func(a []any) any { return equal(a[0], a[1]) }},
		"ne": {2, 2, func(a []any) any { return !equal(a[0], a[1]) }},
		"gt": ordered(1), "gte": ordered(0, 1), "lt": ordered(-1), "lte": ordered(-1, 0),
		"and": {2, math.MaxInt, func(a []any) any { return !slices.ContainsFunc(a, falsy) }},
		"or":  {2, math.MaxInt, func(a []any) any { return slices.ContainsFunc(a, truthy) }},
		"not": {1, 1, func(a []any) any { return falsy(a[0]) }},
		"len": {1, 1, func(a []any) any { return length(a[0]) }},
		"lookup": {2, 2, func(a []any) any {
			key, _ := Text(a[1])
			if n, ok := Number(a[1]); ok {
				key = strconv.Itoa(int(n))
			}
			member, _ := child(a[0], key)
			return member
		}},
	}
}
