package cli

import (
	"fmt"
	"io"
	"strings"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
)

// activity shows a person at a terminal what a task does while he waits for it, as one line that is gone when the task has ended: how far a copy
// is, or else what the task's log said last.
type activity struct {
	w     io.Writer // nil if nobody looks
	width int       // columns
	what  string
	copy  string // the bar of a copy that goes on
	shown bool
}

// newActivity shows nothing unless standard error is a terminal.
func (m *Main) newActivity(what string) *activity {
	fd, tty := terminal(m.Stderr)
	if !tty {
		return &activity{}
	}
	return &activity{w: m.Stderr, width: columns(fd), what: what}
}

// columns is how wide a terminal is; 80 if it does not know.
func columns(fd int) int {
	size, err := unix.IoctlGetWinsize(fd, unix.TIOCGWINSZ)
	if err != nil || size.Col == 0 {
		return 80
	}
	return int(size.Col)
}

// said takes a line of the task's log, which begins with a date and a time.
func (a *activity) said(line string) {
	if words := strings.SplitN(line, " ", 3); len(words) == 3 && words[0] != "TASK" && a.copy == "" {
		a.show(a.what + ": " + words[2])
	}
}

// copied takes how far a copy is.
func (a *activity) copied(p model.MigrationProgress) {
	if a.copy = bar(p.TransferredBytes, p.TotalBytes); a.copy != "" {
		a.show(a.what + "  " + a.copy)
	}
	if p.TransferredBytes >= p.TotalBytes {
		a.copy = "" // the log goes on
	}
}

// bar draws a part of a whole: "[########------------]  40 %  1.6 GiB of 4.0 GiB".
func bar(done, total int64) string {
	const length = 20
	if total <= 0 {
		if done <= 0 {
			return ""
		}
		return units.FormatBytes(done)
	}
	full := int(length * min(done, total) / total)
	return fmt.Sprintf("[%s%s] %3d %%  %s of %s", strings.Repeat("#", full), strings.Repeat("-", length-full), 100*min(done, total)/total, units.FormatBytes(done), units.FormatBytes(total))
}

func (a *activity) show(text string) {
	if a.w == nil {
		return
	}
	fmt.Fprint(a.w, rewritten(text, a.width))
	a.shown = true
}

// clear takes the line away, for others to write there.
func (a *activity) clear() {
	if a.shown {
		fmt.Fprint(a.w, "\r"+eraseRest)
	}
	a.shown = false
}
