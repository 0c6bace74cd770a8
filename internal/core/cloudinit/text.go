package cloudinit

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
)

// text builds a file line by line.
type text struct{ strings.Builder }

func (t *text) line(format string, args ...any) { fmt.Fprintf(t, format+"\n", args...) }

// list writes a key and its values as a YAML sequence.
func (t *text) list(indent, key string, values []string) {
	t.line("%s%s:", indent, key)
	for _, v := range values {
		t.line("%s- %s", indent, quoted(v))
	}
}

var (
	// These expressions decide whether a string is safe as a plain YAML scalar.
	plainStart = regexp.MustCompile(`^[A-Za-z0-9/$._]`)
	unlikeText = regexp.MustCompile(
		`(?i)^(y|n|yes|no|on|off|true|false|null|\.nan|[-+.]?[0-9][0-9a-fox_.,:+-]*|\.inf|[0-9-]+[t ][0-9:. z+-]*)$`,
	)
	breaksText = regexp.MustCompile(`: |:$| #|[^ -~]|^ | $`)
)

// scalar returns s as a YAML scalar, quoted if YAML would otherwise misread it.
func scalar(s string) string {
	if plainStart.MatchString(s) && !unlikeText.MatchString(s) && !breaksText.MatchString(s) {
		return s
	}
	b, err := json.Marshal(s) // a JSON string is a valid double-quoted YAML scalar
	if err != nil {
		panic(err) // a string always marshals
	}
	return string(b)
}

// quoted returns s as a single-quoted YAML scalar.
func quoted(s string) string { return "'" + strings.ReplaceAll(s, "'", "''") + "'" }
