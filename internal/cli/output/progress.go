package output

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
)

const shortestBar, longestBar = 8, 20

// ProgressBar describes a task's progress for a terminal of the given width:
// "copying [########------------]  40 %  1.6 GiB of 4.0 GiB, 96.0 MiB/s, 26s left".
func ProgressBar(p model.Progress, width int) string {
	done := p.TransferredBytes
	if p.Round > 0 { // a migration sends some pages more than once
		done = max(0, p.TotalBytes-p.RemainingBytes)
	}
	if p.TotalBytes <= 0 {
		if done <= 0 {
			return stepLabel(p) + memoryFigures(p)
		}
		return stepLabel(p) + ": " + units.FormatBytes(done) + speed(p)
	}
	const otherText = len(" [] 100 %  1023.9 MiB of 1023.9 MiB, 1023.9 MiB/s, 59m59s left")
	length := min(max(width-len(stepLabel(p))-otherText, shortestBar), longestBar)
	return stepLabel(p) + " " + bar(done, p.TotalBytes, length) + speed(p) + memoryFigures(p)
}

// ProgressLine describes a task's progress in one line of a log or a table.
func ProgressLine(p model.Progress) string {
	if p.Phase == model.PhaseCopy && p.Round == 0 && (p.TotalBytes > 0 || p.TransferredBytes > 0) {
		if p.TotalBytes == 0 {
			return "copied " + units.FormatBytes(p.TransferredBytes) + speed(p)
		}
		return bar(p.TransferredBytes, p.TotalBytes, longestBar) + speed(p)
	}
	s := stepLabel(p)
	if p.TotalBytes > 0 || p.TransferredBytes > 0 {
		s += ": transferred " + units.FormatBytes(p.TransferredBytes)
	}
	if p.TotalBytes > 0 || p.TransferredBytes > 0 && p.Round > 0 {
		s += ", remaining " + units.FormatBytes(p.RemainingBytes)
	}
	return s + memoryFigures(p) + speed(p)
}

// bar draws a progress bar. total must be positive.
func bar(done, total int64, length int) string {
	part := float64(min(max(done, 0), total)) / float64(total)
	full := int(float64(length) * part)
	return fmt.Sprintf("[%s%s] %3d %%  %s of %s", strings.Repeat("#", full), strings.Repeat("-", length-full),
		int(100*part), units.FormatBytes(done), units.FormatBytes(total))
}

// speed returns the rate and the time left, as far as they are known.
func speed(p model.Progress) string {
	s := ""
	if p.BytesPerSec > 0 {
		s += ", " + units.FormatBytes(p.BytesPerSec) + "/s"
	}
	if hours := p.SecondsLeft / 3600; hours > 0 {
		s += fmt.Sprintf(", %dh%dm left", hours, p.SecondsLeft/60%60)
	} else if p.SecondsLeft > 0 {
		s += fmt.Sprintf(", %v left", time.Duration(p.SecondsLeft)*time.Second)
	}
	return s
}

func memoryFigures(p model.Progress) string {
	if p.Round == 0 {
		return ""
	}
	return fmt.Sprintf(", dirty rate %s/s, expected downtime %s",
		units.FormatBytes(p.DirtyBytesPerSec), Milliseconds(p.ExpectedDowntimeMS))
}

func stepLabel(p model.Progress) string {
	label := cmp.Or(map[string]string{
		"check":                "checking prerequisites",
		"intent":               "recording the migration",
		"prepare":              "preparing the target",
		"disks":                "copying local disks",
		"setup":                "setting up the transfer",
		"ownership":            "transferring ownership",
		"cleanup":              "cleaning up",
		"settle":               "determining the outcome",
		model.PhaseAllocate:    "allocating",
		model.PhaseSnapshot:    "taking the snapshot",
		model.PhaseRollback:    "rolling back",
		model.PhaseSaveMemory:  "saving memory",
		model.PhaseDelete:      "deleting",
		model.PhaseReplicate:   "replicating",
		model.PhaseApplyLog:    "updating the replica",
		model.PhaseLoadIndex:   "loading the index",
		model.PhaseBackup:      "backing up",
		model.PhaseRestore:     "restoring",
		model.PhaseVerify:      "verifying",
		model.PhaseBootTest:    "testing the boot",
		model.PhaseMaintenance: "freeing space",
		model.PhaseDownload:    "downloading",
		"start":                "starting",
		"wait-ssh":             "waiting for SSH",
	}[p.Phase], p.Phase)
	switch {
	case p.Round > 0:
		return fmt.Sprintf("%s, round %d", label, p.Round)
	case p.Phase == model.PhaseCopy:
		return "copying"
	}
	return label
}
