package history

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/rrd"
)

var noon = time.Date(2026, 1, 2, 12, 0, 0, 0, time.UTC)

// fixture is a directory in which a test opens one DB after another.
type fixture struct {
	t   *testing.T
	dir string
	log *strings.Builder
}

func newFixture(t *testing.T) fixture {
	return fixture{t, filepath.Join(t.TempDir(), "rrd"), &strings.Builder{}}
}

func (d fixture) open() *DB { return Open(d.dir, slog.New(slog.NewTextHandler(d.log, nil))) }

// addMinute records v for the minute after at, and calls Save as the agent does.
func addMinute(b *DB, at time.Time, name string, v float64) {
	for s := 0; s < 60; s += 10 {
		now := at.Add(time.Duration(s) * time.Second)
		b.Add(now, name, map[string]float64{"v": v})
		b.Save(now)
	}
}

// lastMinutes returns the values of the n minutes before now.
func lastMinutes(b *DB, now time.Time, name string, n int) (out []any) {
	rows := b.Rows(now, name, rrd.Frames()["hour"], false)
	for _, r := range rows[len(rows)-n:] {
		if v, ok := r.Values["v"]; ok {
			out = append(out, v)
		} else {
			out = append(out, nil)
		}
	}
	return out
}

func (d fixture) wantFiles(want ...string) {
	d.t.Helper()
	var got []string
	must(d.t, filepath.WalkDir(d.dir, func(path string, e os.DirEntry, err error) error {
		if err == nil && !e.IsDir() {
			got = append(got, strings.TrimPrefix(path, d.dir+"/"))
		}
		return nil
	}))
	if diff := cmp.Diff(want, got); diff != "" {
		d.t.Errorf("files (-want +got):\n%s", diff)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestHistorySurvivesAgentRestart(t *testing.T) {
	d := newFixture(t)
	b := d.open()
	addMinute(b, noon, "qemu/100", 1)
	b.Close(noon.Add(time.Minute))
	b = d.open()
	addMinute(b, noon.Add(2*time.Minute), "qemu/100", 3)
	if diff := cmp.Diff([]any{1.0, nil, 3.0}, lastMinutes(b, noon.Add(3*time.Minute), "qemu/100", 3)); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestFilesAreSavedOneAtATimeEveryHalfHour(t *testing.T) {
	d := newFixture(t)
	b := d.open()
	writes := map[string]int{}
	before := map[string]os.FileInfo{}
	for m := range 95 {
		now := noon.Add(time.Duration(m) * time.Minute)
		addMinute(b, now, "node", 1)
		addMinute(b, now, "qemu/100", 1)
		for _, name := range []string{"node", "qemu/100"} {
			info, err := os.Stat(filepath.Join(d.dir, name))
			if err == nil && (before[name] == nil || !os.SameFile(info, before[name])) {
				writes[name]++
				before[name] = info
			}
		}
	}
	if diff := cmp.Diff(map[string]int{"node": 3, "qemu/100": 3}, writes); diff != "" {
		t.Errorf("in 95 minutes (-want +got):\n%s", diff)
	}
}

func TestDamagedFileAffectsOnlyItsOwnHistory(t *testing.T) {
	d := newFixture(t)
	b := d.open()
	addMinute(b, noon, "qemu/100", 1)
	addMinute(b, noon, "qemu/101", 1)
	b.Close(noon.Add(time.Minute))
	file := filepath.Join(d.dir, "qemu/100")
	data, err := os.ReadFile(file)
	must(t, err)
	for name, damaged := range map[string][]byte{
		"torn": data[:len(data)/2], "empty": {}, "zeros": make([]byte, len(data)),
	} {
		must(t, os.WriteFile(file, damaged, 0o600))
		b = d.open()
		addMinute(b, noon.Add(time.Minute), "qemu/100", 2)
		now := noon.Add(2 * time.Minute)
		if diff := cmp.Diff([][]any{{nil, 2.0}, {1.0, nil}}, [][]any{
			lastMinutes(b, now, "qemu/100", 2), lastMinutes(b, now, "qemu/101", 2),
		}); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}
	if !strings.Contains(d.log.String(), "qemu/100") {
		t.Errorf("the log is %q", d.log)
	}
}

// As when a guest returns to the failed node from which it was recovered.
func TestExportAndImport(t *testing.T) {
	from, to := newFixture(t), newFixture(t)
	a, b := from.open(), to.open()
	at := func(m int) time.Time { return noon.Add(time.Duration(m) * time.Minute) }
	addMinute(b, at(0), "qemu/100", 6)
	addMinute(a, at(1), "qemu/100", 7)
	addMinute(b, at(1), "qemu/100", 9)
	data, err := a.Export(at(2), "qemu/100")
	must(t, err)
	if err := b.Import(at(2), "qemu/100", data[:len(data)/2]); err == nil {
		t.Error("a truncated history is accepted")
	}
	must(t, b.Import(at(2), "qemu/100", data))
	addMinute(b, at(2), "qemu/100", 8)
	b.Close(at(3))
	if diff := cmp.Diff([]any{6.0, 7.0, 8.0}, lastMinutes(to.open(), at(3), "qemu/100", 3)); diff != "" {
		t.Error(diff)
	}
}

func TestForgottenHistoryStartsEmpty(t *testing.T) {
	d := newFixture(t)
	b := d.open()
	addMinute(b, noon, "qemu/100", 1)
	b.Close(noon.Add(time.Minute))
	b.Forget("qemu/100")
	b.Forget("qemu/101") // never existed
	d.wantFiles()
	if got := lastMinutes(b, noon.Add(time.Minute), "qemu/100", 1); got[0] != nil {
		t.Errorf("the history still has %v", got)
	}
	if d.log.Len() > 0 {
		t.Errorf("the log is %q", d.log)
	}
}

func TestUnwantedFilesArePrunedAfterADay(t *testing.T) {
	d := newFixture(t)
	b := d.open()
	for _, name := range []string{"node", "qemu/100", "qemu/101"} {
		addMinute(b, noon, name, 1)
	}
	b.Close(noon.Add(time.Minute))
	wanted := func(name string) bool { return name != "qemu/100" }
	b.Prune(time.Now().Add(23*time.Hour), wanted) // files have the real time
	d.wantFiles("node", "qemu/100", "qemu/101")
	b.Prune(time.Now().Add(25*time.Hour), wanted)
	d.wantFiles("node", "qemu/101")
}

func TestFullDiskLosesNoMeasurement(t *testing.T) {
	d := newFixture(t)
	b := d.open()
	must(t, os.WriteFile(d.dir, nil, 0o600)) // the directory cannot be created
	addMinute(b, noon, "node", 1)
	b.Close(noon.Add(time.Minute))
	if got := lastMinutes(b, noon.Add(time.Minute), "node", 1); got[0] != 1.0 || d.log.Len() == 0 {
		t.Errorf("got %v and the log %q", got, d.log)
	}
	must(t, os.Remove(d.dir))
	b.Close(noon.Add(2 * time.Minute))
	d.wantFiles("node")
}
