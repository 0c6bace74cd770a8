package output

import (
	"fmt"
	"io"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// Activity shows what a task is doing on one terminal line: the progress of a copy, or the last line of the task log.
// The zero value shows nothing.
type Activity struct {
	w       io.Writer // nil unless the output is a terminal
	width   int       // columns
	what    string
	copying bool // the line is a bar that the log must not replace
	shown   bool
}

// NewActivity returns an activity line for the task that what describes. It shows nothing unless w is a terminal.
func NewActivity(w io.Writer, what string) *Activity {
	fd, tty := Terminal(w)
	if !tty {
		return &Activity{}
	}
	return &Activity{w: w, width: Columns(fd), what: what}
}

// Log shows a line of the task log, which begins with a date and a time.
func (a *Activity) Log(line string) {
	words := strings.SplitN(line, " ", 3)
	// show only lines with a timestamp
	if len(words) == 3 && words[0] != "TASK" && !strings.HasSuffix(words[0], ":") && !a.copying {
		a.show(a.what + ": " + words[2])
	}
}

// Progress shows the progress of the task's current phase.
func (a *Activity) Progress(p model.Progress) {
	a.show(ProgressBar(p, a.width))
	a.copying = p.TransferredBytes < p.TotalBytes || p.TotalBytes == 0 && p.TransferredBytes > 0
}

func (a *Activity) show(text string) {
	if a.w == nil {
		return
	}
	fmt.Fprint(a.w, RewriteLine(text, a.width))
	a.shown = true
}

// Clear erases the line so that other output can follow.
func (a *Activity) Clear() {
	if a.shown {
		fmt.Fprint(a.w, "\r"+EraseRest)
	}
	a.shown = false
}
