package guest

import (
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
)

func TestDiskBenchmarkStaysInItsRegion(t *testing.T) {
	f, err := os.Create(filepath.Join(t.TempDir(), "disk"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	const before = 1 << 20
	s, err := measureSpeed(t.Context(), &region{section{f, before}}, make([]byte, speedBlock))
	if err != nil {
		t.Fatal(err)
	}
	if s.WriteMiBPS <= 0 || s.ReadMiBPS <= 0 || s.SyncWriteMS <= 0 || s.SyncWriteP99MS < s.SyncWriteMS ||
		s.RandomReadMS <= 0 ||
		s.ReadsPerS <= 0 || s.WritesPerS <= 0 {
		t.Errorf("measured %+v", s)
	}
	head := make([]byte, before)
	if _, err := f.ReadAt(head, 0); err != nil {
		t.Fatal(err)
	}
	for i, b := range head {
		if b != 0 {
			t.Fatalf("byte %d before the range was written", i)
		}
	}
	if fi, err := f.Stat(); err != nil || fi.Size() != before+speedSize {
		t.Errorf("the disk is %v, %v afterwards", fi.Size(), err)
	}
}

func TestOnlyARealGuestMeasuresItsDisk(t *testing.T) {
	w := httptest.NewRecorder()
	(&Guest{}).diskSpeed(w, httptest.NewRequest(http.MethodGet, "/disk", nil))
	if w.Code != http.StatusNotImplemented {
		t.Errorf("status %d", w.Code)
	}
}
