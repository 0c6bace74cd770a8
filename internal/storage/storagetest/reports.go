package storagetest

import (
	"io"
	"testing"

	"sauh.dev/sauh/internal/storage"
)

// ProgressRecorder records the progress of one stream.
type ProgressRecorder struct{ all []report }

type report struct{ done, total int64 }

// Writer returns a storage.ProgressWriter whose progress is recorded.
func (r *ProgressRecorder) Writer(t *testing.T, w io.Writer) io.Writer {
	return storage.ProgressWriter(storage.WithProgress(t.Context(), func(done, total int64) {
		r.all = append(r.all, report{done, total})
	}), w)
}

// Check fails the test unless the stream began with a total within a factor of two of its length, never exceeded its
// total, and ended at it. The tolerance of 1 KiB is for the headers of an empty stream.
func (r *ProgressRecorder) Check(t *testing.T) {
	t.Helper()
	if len(r.all) == 0 {
		t.Fatal("the stream reported no progress")
	}
	first, last := r.all[0], r.all[len(r.all)-1]
	if first.total < last.done/2-1024 || first.total > 2*last.done || last.done != last.total {
		t.Fatalf("the first report is %+v, and the last %+v", first, last)
	}
	for _, x := range r.all {
		if x.done > x.total {
			t.Fatalf("a report exceeds its total: %+v", x)
		}
	}
}
