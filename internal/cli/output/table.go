package output

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf8"
)

// Screen marks a writer as a terminal that shows colors.
type Screen struct{ io.Writer }

// Fd returns the file descriptor of the underlying terminal, for [Terminal].
func (s Screen) Fd() uintptr {
	if f, ok := s.Writer.(interface{ Fd() uintptr }); ok {
		return f.Fd()
	}
	return ^uintptr(0)
}

// Colored returns w as a [Screen] if it is a terminal and the user has not disabled colors (no-color.org).
func Colored(w io.Writer, getenv func(string) string) io.Writer {
	if _, tty := Terminal(w); !tty || getenv("NO_COLOR") != "" || getenv("TERM") == "dumb" {
		return w
	}
	return Screen{w}
}

// colour is an ANSI colour code; "" is the default colour.
type colour string

const (
	red    colour = "31"
	green  colour = "32"
	yellow colour = "33"
)

// paint colours text if w is a [Screen].
func paint(w io.Writer, c colour, text string) string {
	if _, ok := w.(Screen); !ok || c == "" {
		return text
	}
	return "\x1b[" + string(c) + "m" + text + "\x1b[0m"
}

// stateColour returns green for a healthy state, yellow for a transitional or suspended one, and red for a failure.
// States that are off on purpose have no colour.
func stateColour(state string) colour {
	word, rest, _ := strings.Cut(strings.ToLower(state), " ")
	name := strings.TrimRight(word, ",:;")
	is := func(words string) bool { return slices.Contains(strings.Fields(words), name) }
	switch {
	case strings.Contains(state, "DISARMED"), strings.Contains(state, "lost "):
		return red
	case strings.Contains(rest, "maintenance"), strings.Contains(rest, "shutting down"),
		strings.Contains(rest, "but not"):
		return yellow
	case is("running online started active ok yes up available health_ok"):
		return green
	case is("paused suspended prelaunch postmigrate inmigrate starting stopping leaving maintenance migrate relocate " +
		"request_start request_start_balance request_stop recovery queued freeze frozen warning health_warn warnings " +
		"interrupted"):
		return yellow
	case is("error fence fenced offline unknown lost no down inactive failed panicked io-error guest-panicked " +
		"internal-error health_err"):
		return red
	case is("stopped disabled ignored deleting shutdown"), rest == "":
		return ""
	}
	return red // a sentence in place of a state is an error message
}

// isState reports whether a column or field with that name holds a state.
func isState(name string) bool {
	return slices.Contains([]string{"STATUS", "STATE", "Status", "State", "QEMU", "Quorate", "Armed", "Health"}, name)
}

// Table writes rows in columns; the first row is the header. An empty cell prints as "-". On a [Screen], states are
// colored.
func Table(w io.Writer, rows ...[]string) {
	var widths []int
	lines := make([][]string, len(rows))
	for y, r := range rows {
		for x, c := range r {
			if c = OneLine(c); c == "" {
				c = "-"
			}
			lines[y] = append(lines[y], c)
			if x == len(widths) {
				widths = append(widths, 0)
			}
			widths[x] = max(widths[x], utf8.RuneCountInString(c))
		}
	}
	var b strings.Builder
	for y, line := range lines {
		for x, c := range line {
			shown := c
			if y > 0 && isState(rows[0][x]) {
				shown = paint(w, stateColour(c), c)
			}
			b.WriteString(shown)
			if x < len(line)-1 {
				b.WriteString(strings.Repeat(" ", widths[x]-utf8.RuneCountInString(c)+2))
			}
		}
		b.WriteByte('\n')
	}
	_, _ = io.WriteString(w, b.String()) // a failed write to standard output cannot be reported
}

// Fields writes "name: value" lines in two columns. It omits pairs with an empty value.
func Fields(w io.Writer, pairs ...string) {
	width := 0
	for i := 0; i+1 < len(pairs); i += 2 {
		if pairs[i+1] != "" {
			width = max(width, utf8.RuneCountInString(pairs[i]))
		}
	}
	var b strings.Builder
	for i := 0; i+1 < len(pairs); i += 2 {
		name, value := pairs[i], Escape(pairs[i+1])
		if value == "" {
			continue
		}
		if isState(name) {
			value = paint(w, stateColour(value), value)
		}
		b.WriteString(name + ":" + strings.Repeat(" ", width-utf8.RuneCountInString(name)+2) + value + "\n")
	}
	_, _ = io.WriteString(w, b.String())
}

// Section writes a section of a configuration file: its header, then its keys in sorted order.
func Section(w io.Writer, head string, values map[string]string) {
	fmt.Fprintln(w, head)
	keys := make([]string, 0, len(values))
	for k := range values {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	for _, k := range keys {
		fmt.Fprintln(w, strings.TrimRight("\t"+k+" "+OneLine(values[k]), " "))
	}
}
