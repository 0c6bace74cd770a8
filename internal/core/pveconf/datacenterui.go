package pveconf

import (
	"slices"
	"strings"
)

func isComment(line string) bool { return strings.HasPrefix(strings.TrimSpace(line), "#") }

// Description returns the cluster's notes, which are the file's comments.
func (d Datacenter) Description() string {
	var text []string
	for _, line := range d.lines {
		if isComment(line) {
			text = append(text, decodeText(strings.TrimSpace(line)[1:]))
		}
	}
	return strings.TrimRight(strings.Join(text, "\n"), " \t\r\n")
}

// WithDescription returns the file with its comments replaced by text; "" removes them.
func (d Datacenter) WithDescription(text string) Datacenter {
	var lines []string
	for line := range strings.Lines(strings.TrimRight(text, " \t\r\n")) {
		lines = append(lines, "#"+encodeText(strings.TrimRight(line, "\r\n")))
	}
	return Datacenter{append(lines, slices.DeleteFunc(slices.Clone(d.lines), isComment)...)}
}

// Keyboard returns the layout for guests that have none of their own; "" if it is unset or invalid.
func (d Datacenter) Keyboard() string {
	layout, _, ok := d.Get("keyboard")
	if !ok || Validate("keyboard", layout) != nil {
		return ""
	}
	return layout
}
