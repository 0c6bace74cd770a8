package report

import (
	"archive/zip"
	"bytes"
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/golden"
)

// example is a shortened quick run in format 1.
func example(t *testing.T) *result.Study { return testutil.Value(result.Load("testdata"))(t) }

func answers(s *result.Study) string {
	var b strings.Builder
	for _, sec := range newDocument(s).sections {
		fmt.Fprintf(&b, "%s\n", strings.Join(append([]string{sec.title}, sec.answer...), "\n  "))
	}
	return b.String()
}

func TestConclusionsMatchGoldenFileInBothLanguages(t *testing.T) {
	s := example(t)
	english := answers(s)
	s.Language = "id"
	golden.Check(t, "testdata/answers.txt", english+"\n"+answers(s))
}

func TestConclusionsReflectMeasuredValues(t *testing.T) {
	set := func(name, metric string, v float64) func(*result.Study) {
		return func(s *result.Study) { s.Find(name).Trials[0].Values[metric] = v }
	}
	for want, change := range map[string]func(*result.Study){
		"No. The study saw up to 2 writers":            set("quorum-isolated", result.Writers, 2),
		"1 changes without a majority":                 set("quorum-majority", result.MinorityWrites, 1),
		"was 1,200 ms, which exceeds":                  set("migration-file", result.DowntimeMS, 1200),
		"was 130 s, which exceeds":                     set("recovery-power-lease", result.RecoveryS, 130),
		"NFS met all four criteria. ZFS and Ceph lost": set("storage-ceph-recovery", result.Lost, 3),
		"The run does not show it: 1 of 3 trials failed": func(s *result.Study) {
			s.Find("quorum-link").Trials[0].Error = "x"
		},
		"Of 3 experiments, 1 skipped": func(s *result.Study) {
			e := s.Find("quorum-link")
			e.Trials, e.Skipped = nil, "x"
		},
	} {
		s := example(t)
		if strings.Contains(answers(s), want) {
			t.Errorf("the unchanged study reports %q", want)
		}
		change(s)
		if got := answers(s); !strings.Contains(got, want) {
			t.Errorf("want %q in:\n%s", want, got)
		}
	}
}

// withSynchronous adds zfs-sync to the example, with the trials of Ceph and a skipped container experiment.
func withSynchronous(t *testing.T) *result.Study {
	s := example(t)
	storage := result.Storage{Name: "zfs-sync", Type: "zfspool", Replicated: true, Synchronous: true}
	s.Environment.Storages = append(s.Environment.Storages, storage)
	for _, e := range example(t).Experiments {
		if end, ok := strings.CutPrefix(e.Name, "storage-ceph-"); ok {
			e.Name, e.Storage = "storage-zfs-sync-"+end, storage.Name
			s.Experiments = append(s.Experiments, e)
		}
	}
	s.Experiments = append(s.Experiments, &result.Experiment{
		Skipped: "x",
		Name:    "container-storage-zfs-sync-recovery", Kind: result.Recovery, Storage: storage.Name, Container: true,
	})
	return s
}

func TestTheConclusionOnSynchronousReplicationFollowsTheData(t *testing.T) {
	s, got := withSynchronous(t), ""
	for _, lost := range []float64{0, 1} {
		s.Find("storage-zfs-sync-recovery").Trials[0].Values[result.Lost] = lost
		for _, s.Language = range []string{"en", "id"} {
			all := s.Select(func(e *result.Experiment) bool { return e.Topic() == "storage" })
			got += strings.Join(newDocument(s).storage(all).answer, "\n") + "\n\n"
		}
	}
	golden.Check(t, "testdata/synchronous.txt", got)
	if !strings.Contains(mustBeSound(t, "zfs-sync", s), "synchronous replication to one other node") {
		t.Error("the method does not describe the storage")
	}
}

// mustBeSound checks the text and the charts of both the report and the slides.
func mustBeSound(t *testing.T, name string, s *result.Study) (all string) {
	t.Helper()
	for _, s.Language = range []string{"en", "id"} {
		d := newDocument(s)
		all += string(d.html(false)) + string(d.slides())
		for _, b := range d.figures() {
			all += string(b.svg)
			if err := xml.Unmarshal(b.svg, new(struct{})); err != nil {
				t.Errorf("%s: chart %s: %v", name, b.name, err)
			}
		}
	}
	for _, bad := range []string{"%!", "NaN", "Inf"} {
		if i := strings.Index(all, bad); i >= 0 {
			t.Errorf("%s: %.80s", name, all[max(0, i-50):])
		}
	}
	return all
}

func TestReportRendersForPartialStudy(t *testing.T) {
	whole := example(t)
	if figures := newDocument(whole).figures(); len(figures) != 12 {
		t.Errorf("%d charts", len(figures))
	}
	mustBeSound(t, "everything", whole)
	mustBeSound(t, "nothing", &result.Study{})
	for _, e := range whole.Experiments {
		for name, trials := range map[string][]result.Trial{
			"alone": e.Trials, "not started": nil, "failed": {{Error: "x"}},
			"without series": {{Values: e.Trials[0].Values}},
		} {
			s := *whole
			s.Experiments = []*result.Experiment{{Spec: e.Spec, Trials: trials}}
			for _, s.Settings.Cluster = range []string{"", "uuid"} {
				mustBeSound(t, e.Name+" "+name, &s)
			}
		}
	}
}

const hostile = "<script>alert(1)</script>\"&\x00%d*x*"

func hostileStudy(t *testing.T) *result.Study {
	s := example(t)
	env := &s.Environment
	s.Settings.Cluster, s.Settings.Image, env.Cluster, env.Host.Name, env.FenceMethods = "uuid", hostile, hostile,
		hostile, []string{hostile}
	env.Nodes[0].Name, env.Nodes[0].CPU, env.Storages[1].Options["pool"] = hostile, hostile, hostile
	for _, e := range s.Select(func(e *result.Experiment) bool { return e.Storage == env.Storages[1].Name }) {
		e.Storage = hostile
	}
	env.Storages[1].Name = hostile
	s.Find("quorum-link").Trials[0].Node = hostile
	s.Find("migration-file").Trials[0].Error = hostile
	return s
}

func TestNamesAreEscapedInReport(t *testing.T) {
	all := mustBeSound(t, "hostile names", hostileStudy(t))
	if strings.Contains(all, "<script") ||
		!strings.Contains(all, "&lt;script&gt;alert(1)&lt;/script&gt;&#34;&amp; %d*x*") {
		t.Error("a name is not escaped, or is missing")
	}
}

func TestNumberFormatDependsOnLanguage(t *testing.T) {
	en, id := language{}, language{indonesian: true}
	got := strings.Join([]string{
		en.number(1234.5), id.number(1234.5), en.number(1.234), id.number(12.34), id.tick(-0.5), en.percent(99.999, 2),
	}, " ")
	if want := "1,234 1.234 1.23 12,3 −0,5 99.99\u00a0%"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestHTMLAndDataAreWrittenWithoutConverters(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	dir := t.TempDir()
	w, err := Write(t.Context(), dir, example(t))
	if err != nil || len(w.Missing) != 2 || !strings.Contains(w.Missing[1], "apt install pandoc librsvg2-bin") {
		t.Fatalf("got %+v, %v", w, err)
	}
	for _, name := range []string{"summary.json", "csv/values.csv", "charts/topology.svg"} {
		testutil.Value(os.Stat(filepath.Join(dir, name)))(t)
	}
	page := string(testutil.Value(os.ReadFile(filepath.Join(dir, "report.html")))(t))
	if sources := strings.Count(page, "src="); sources == 0 || sources != strings.Count(page, `src="data:`) {
		t.Error("the page depends on other files")
	}
}

func TestStalePDFIsKeptAndReportedWithoutConverter(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	old := filepath.Join(t.TempDir(), "report.pdf")
	testutil.Must(t, os.WriteFile(old, []byte("old"), 0o600))
	w := testutil.Value(Write(t.Context(), filepath.Dir(old), example(t)))(t)
	if !strings.HasPrefix(w.Missing[0], "report.pdf not updated, and may be outdated") ||
		!strings.Contains(w.Missing[1], "not written") {
		t.Errorf("got %q", w.Missing)
	}
	if data := testutil.Value(os.ReadFile(old))(t); string(data) != "old" {
		t.Errorf("report.pdf has %.20q", data)
	}
}

func TestAnInterruptedConversionNamesTheRemedy(t *testing.T) {
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	for script, ctx := range map[string]context.Context{"true": cancelled, "kill -INT $$": t.Context()} {
		_, err := converter{dir: t.TempDir()}.run(ctx, nil, "env", "--default-signal=INT", "sh", "-c", script)
		if err == nil || !strings.Contains(err.Error(), "interrupted: run `sauh study report`") {
			t.Errorf("%s: got %v", script, err)
		}
	}
}

func TestAPresetKeepsItsOwnSummary(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	s, dir := example(t), t.TempDir()
	s.Preset = "demo"
	testutil.Value(Write(t.Context(), dir, s))(t)
	if _, err := os.Stat(filepath.Join(dir, "summary.json")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("got %v", err)
	}
}

func TestConvertersWriteAllFormatsWithCharts(t *testing.T) {
	for _, program := range []string{"pandoc", "rsvg-convert", "weasyprint"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("%s is not installed: run `make setup-study`", program)
		}
	}
	s, dir := hostileStudy(t), t.TempDir()
	testutil.Value(Write(t.Context(), dir, s))(t)
	if pdf := testutil.Value(os.ReadFile(filepath.Join(dir, "report.pdf")))(t); !bytes.HasPrefix(pdf, []byte("%PDF")) {
		t.Errorf("report.pdf begins with %.20q", pdf)
	}
	for _, name := range []string{"report.docx", "slides.pptx"} {
		file := testutil.Value(zip.OpenReader(filepath.Join(dir, name)))(t)
		defer file.Close()
		pictures, text := 0, ""
		for _, f := range file.File {
			switch data := testutil.Value(fs.ReadFile(file, f.Name))(t); filepath.Ext(f.Name) {
			case ".png":
				pictures++
			case ".xml":
				testutil.Must(t, xml.Unmarshal(data, new(struct{})))
				text += string(data)
			}
		}
		if pictures != len(newDocument(s).figures()) || !strings.Contains(text, "&lt;script&gt;alert(1)") ||
			!strings.Contains(text, "%d*x*") {
			t.Errorf("%s has %d pictures, or lacks the names", name, pictures)
		}
		if name == "slides.pptx" && !strings.Contains(text, red[1:]+`"/></a:solidFill></a:rPr><a:t>`+missedMark) {
			t.Error("the criterion that ZFS missed is not red on the slides")
		}
	}
}
