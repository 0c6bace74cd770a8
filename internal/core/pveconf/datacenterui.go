package pveconf

import (
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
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

var tagColor = regexp.MustCompile(`^(?i:[a-z0-9_][a-z0-9_+.-]*(:[0-9a-f]{6}){1,2})$`)

// CheckDisplayOption returns an *model.InvalidError for a value of keyboard, console or tag-style that is invalid or
// would have no effect. It accepts all other keys.
func CheckDisplayOption(key, value string) error {
	switch key {
	case "keyboard":
		return Validate(key, value)
	case "console":
		if value != "html5" && value != "xtermjs" {
			return model.Invalidf(key, "%q is not supported; use html5 (display) or xtermjs (serial console)", value)
		}
	case "tag-style":
		for part := range strings.SplitSeq(value, ",") {
			name, colors, _ := strings.Cut(part, "=")
			if name != "color-map" {
				return model.Invalidf(key, "%q has no effect in this version; only color-map is supported", name)
			}
			for entry := range strings.SplitSeq(colors, ";") {
				if !tagColor.MatchString(entry) {
					return model.Invalidf(key, "invalid color %q; use TAG:RRGGBB, such as prod:c92a2a", entry)
				}
			}
		}
	}
	return nil
}
