package output

import (
	"bytes"
	"os"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
)

func TestActivityIsShownAndThenCleared(t *testing.T) {
	var out bytes.Buffer
	a := &Activity{w: &out, width: 100, what: "clone"}
	a.Log("2026-01-02 03:04:05.000 disk scsi0 is copied")
	a.Progress(model.Progress{Phase: "copy", TransferredBytes: 1 << 30, TotalBytes: 4 << 30})
	a.Log("2026-01-02 03:04:06.000 not while there is a bar")
	a.Progress(model.Progress{Phase: "copy", TransferredBytes: 4 << 30, TotalBytes: 4 << 30})
	a.Log("TASK OK")
	a.Clear()
	a.Clear()
	want := "\rclone: disk scsi0 is copied\x1b[K" +
		"\rcopying [#####---------------]  25 %  1.0 GiB of 4.0 GiB\x1b[K" +
		"\rcopying [####################] 100 %  4.0 GiB of 4.0 GiB\x1b[K\r\x1b[K"
	if diff := cmp.Diff(want, out.String()); diff != "" {
		t.Error(diff)
	}
	hidden := NewActivity(os.NewFile(^uintptr(0), ""), "clone")
	hidden.Log("2026-01-02 03:04:05.000 x") // must write nothing
	hidden.Clear()
}

func TestACopyOfUnknownSizeShowsWhatWasCopied(t *testing.T) {
	if got := ProgressLine(model.Progress{Phase: "copy", TransferredBytes: 3 << 20}); got != "copied 3.0 MiB" {
		t.Errorf("got %q", got)
	}
}

func TestTheBarHasPhaseBytesRateAndTimeLeftInEightyColumns(t *testing.T) {
	for want, p := range map[string]model.Progress{
		"backing up [##------]  25 %  256.0 GiB of 1.0 TiB, 100.0 MiB/s, 2h11m left": {
			Phase: model.PhaseBackup, TransferredBytes: 1 << 38, TotalBytes: 1 << 40, BytesPerSec: 100 << 20,
			SecondsLeft: 7864,
		},
		"replicating: 3.0 MiB, 1.0 MiB/s": {
			Phase: model.PhaseReplicate, TransferredBytes: 3 << 20, BytesPerSec: 1 << 20,
		},
		"rolling back": {Phase: model.PhaseRollback},
	} {
		if got := ProgressBar(p, 80); got != want || len(got) >= 80 {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
