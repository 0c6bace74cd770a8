package output

import (
	"cmp"
	"fmt"
	"io"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
)

// Activity shows what a task is doing on one terminal line: the progress of a copy, or the last line of the task log.
// The zero value shows nothing.
type Activity struct {
	w     io.Writer // nil if nobody looks
	width int       // columns
	what  string
	copy  string // the bar of a copy that goes on
	shown bool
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
	if words := strings.SplitN(line, " ", 3); len(words) == 3 && words[0] != "TASK" && a.copy == "" {
		a.show(a.what + ": " + words[2])
	}
}

// Progress shows the progress of a copy.
func (a *Activity) Progress(p model.MigrationProgress) {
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

// ProgressLine describes the progress of a migration or a copy in one line.
func ProgressLine(p model.MigrationProgress) string {
	if p.Phase == "copy" && p.Round == 0 { // of a disk or a file, and no migration
		if p.TotalBytes == 0 {
			return "copied " + units.FormatBytes(p.TransferredBytes)
		}
		return bar(p.TransferredBytes, p.TotalBytes)
	}
	s := phaseLabel(p.Phase)
	if p.Round > 0 {
		s += fmt.Sprintf(", round %d", p.Round)
	}
	if p.TotalBytes > 0 || p.TransferredBytes > 0 {
		s += fmt.Sprintf(": transferred %s, remaining %s", units.FormatBytes(p.TransferredBytes), units.FormatBytes(p.RemainingBytes))
	}
	if p.Round > 0 { // the rest is of the memory
		s += fmt.Sprintf(", dirty rate %s/s, expected downtime %s", units.FormatBytes(p.DirtyBytesPerSec), Milliseconds(p.ExpectedDowntimeMS))
	}
	return s
}

// phaseLabel describes a migration phase whose name alone means nothing to the reader.
func phaseLabel(phase string) string {
	return cmp.Or(map[string]string{
		"check":     "checking prerequisites",
		"intent":    "recording the migration",
		"prepare":   "preparing the target",
		"disks":     "copying local disks",
		"setup":     "setting up the transfer",
		"ownership": "transferring ownership",
		"cleanup":   "cleaning up",
		"settle":    "determining the outcome",
	}[phase], phase)
}
