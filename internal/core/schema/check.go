package schema

import (
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"sauh.dev/sauh/internal/core/pveconf"
)

// Param is the definition of a parameter. For a list, all fields except Optional and Requires apply to each element.
type Param struct {
	Name       string // "net[n]" stands for net0, net1 and so on
	Optional   bool
	List       bool // a JSON array, or a repeated parameter
	Requires   string
	Default    string
	HasDefault bool

	kind       string // string, integer, number or boolean
	format     string
	formatList bool // the string is a list of values in that format
	enum       []string
	pattern    func() *regexp.Regexp // compiled on first use
	length     int                   // maximum, in characters; 0 is unlimited
	min, max   *limit
}

type limit struct {
	text  string
	value float64
}

func bound(text string) (*limit, error) {
	f, err := strconv.ParseFloat(text, 64)
	return &limit{text, f}, err
}

// TextList reports whether the value is a list in one string, such as "scsi1,net0".
func (p *Param) TextList() bool { return p.formatList }

// IsBool reports whether the value is 0 or 1.
func (p *Param) IsBool() bool { return p.kind == "boolean" }

// WrongType returns the error message for an array given for a scalar parameter.
func (p *Param) WrongType() string {
	return fmt.Sprintf("type check ('%s') failed - got ARRAY", p.kind)
}

// Describe summarizes the parameter's type and constraints.
func (p *Param) Describe() string {
	out := p.kind
	if p.enum != nil {
		out = strings.Join(p.enum, "|")
	}
	if p.format != "" {
		out += " " + p.format
	}
	if p.List || p.formatList {
		out += ", list"
	}
	if p.min != nil {
		out += ", at least " + p.min.text
	}
	if p.max != nil {
		out += ", at most " + p.max.text
	}
	switch {
	case p.HasDefault:
		out += ", default " + p.Default
	case !p.Optional:
		out += ", required"
	}
	return out
}

// Check validates a value and returns the error message, or "" if it is valid. Booleans are 0 and 1.
func (p *Param) Check(value string) string {
	for _, check := range []func(string) string{p.checkType, p.checkFormat, p.checkText, p.checkRange, p.checkEnum} {
		if problem := check(value); problem != "" {
			return problem
		}
	}
	return ""
}

func (p *Param) checkType(value string) string {
	ok := true
	switch p.kind {
	case "integer":
		ok = isInteger(value)
	case "number":
		ok = isNumber(value)
	case "boolean":
		ok = value == "0" || value == "1"
	}
	if !ok {
		return fmt.Sprintf("type check ('%s') failed - got '%s'", p.kind, value)
	}
	return ""
}

func isInteger(s string) bool {
	digits := strings.TrimPrefix(s, "-")
	if digits == s {
		digits = strings.TrimPrefix(s, "+")
	}
	return digits != "" && strings.Trim(digits, "0123456789") == ""
}

func isNumber(s string) bool {
	if s == "" || strings.Trim(s, "0123456789+-.eE") != "" {
		return false // such as 0x10 and Inf
	}
	f, err := strconv.ParseFloat(s, 64)
	return err == nil && !math.IsInf(f, 0)
}

func (p *Param) checkFormat(value string) string {
	if p.format == "" {
		return ""
	}
	values := []string{value}
	if p.formatList {
		values = pveconf.SplitList(value)
	}
	for _, v := range values {
		if problem := checkFormat(p.format, v); problem != "" {
			return "invalid format - " + problem
		}
	}
	return ""
}

func (p *Param) checkText(value string) string {
	switch {
	case p.pattern != nil && !p.pattern().MatchString(value):
		return "value does not match the regex pattern"
	case p.length > 0 && utf8.RuneCountInString(value) > p.length:
		return fmt.Sprintf("value may only be %d characters long", p.length)
	}
	return ""
}

func (p *Param) checkRange(value string) string {
	if p.kind != "integer" && p.kind != "number" {
		return ""
	}
	n, _ := strconv.ParseFloat(value, 64) // an integer of any length parses as a float
	switch {
	case p.max != nil && n > p.max.value:
		return "value must have a maximum value of " + p.max.text
	case p.min != nil && n < p.min.value:
		return "value must have a minimum value of " + p.min.text
	case p.kind == "integer" && n >= math.MaxInt64:
		return fmt.Sprintf("value must have a maximum value of %d", math.MaxInt64)
	case p.kind == "integer" && n <= math.MinInt64:
		return fmt.Sprintf("value must have a minimum value of %d", math.MinInt64)
	}
	return ""
}

func (p *Param) checkEnum(value string) string {
	if p.enum == nil || slices.Contains(p.enum, value) {
		return ""
	}
	return fmt.Sprintf("value '%s' does not have a value in the enumeration '%s'", value, strings.Join(p.enum, ", "))
}
