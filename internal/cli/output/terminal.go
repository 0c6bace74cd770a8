package output

import (
	"golang.org/x/term"
)

// Terminal returns the file descriptor of v and reports whether it is a terminal.
func Terminal(v any) (fd int, ok bool) {
	f, isFile := v.(interface{ Fd() uintptr })
	if !isFile {
		return 0, false
	}
	fd = int(f.Fd())
	return fd, term.IsTerminal(fd)
}

// Columns returns the width of a terminal, or 80 if it is unknown.
func Columns(fd int) int {
	width, _, err := term.GetSize(fd)
	if err != nil || width == 0 {
		return 80
	}
	return width
}

// EraseRest is the escape sequence that clears the line to the right of the cursor.
const EraseRest = "\x1b[K"

// RewriteLine returns the sequence that replaces the current line of a terminal with text. The text is truncated to
// fit, because a wrapped line cannot be replaced.
func RewriteLine(text string, width int) string {
	line := []rune(OneLine(text))
	return "\r" + string(line[:min(len(line), max(width-1, 0))]) + EraseRest
}
