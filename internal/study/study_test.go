package study

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/study/journal"
	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/study/testbed"
	"sauh.dev/sauh/internal/testutil"
)

func labOptions(t *testing.T) Options {
	storages := []string{"zfs", "zfs-sync", "nfs", "ceph"}
	return Options{Out: t.TempDir(), Name: "test", Storages: storages, MemoryMiB: 512, Progress: io.Discard}
}

func names(t *testing.T, o Options) (all []string) {
	t.Helper()
	_, specs, err := o.experiments()
	testutil.Must(t, err)
	for _, s := range specs {
		all = append(all, s.Name)
	}
	return all
}

func TestAFullRunHasEveryFaultWithEveryFenceMethod(t *testing.T) {
	all := names(t, labOptions(t))
	for _, fault := range []string{"power", "cable", "hang"} {
		for _, method := range []string{"lease", "redfish", "ipmi", "ceph"} {
			if name := "recovery-" + fault + "-" + method; !slices.Contains(all, name) {
				t.Errorf("%s is missing", name)
			}
		}
	}
	if len(slices.Compact(slices.Sorted(slices.Values(all)))) != len(all) {
		t.Errorf("a name is used twice: %v", all)
	}
}

func TestTheManualNamesEveryExperiment(t *testing.T) {
	manual := string(testutil.Value(os.ReadFile("../../docs/reference/study.md"))(t))
	for _, name := range names(t, labOptions(t)) {
		name = regexp.MustCompile(`^(recovery-\w+)-\w+$`).ReplaceAllString(name, "$1-METHOD")
		name = regexp.MustCompile(`storage-\w+(-sync)?-`).ReplaceAllString(name, "storage-NAME-")
		if !strings.Contains(manual, "`"+name+"`") {
			t.Errorf("%s is not in the manual", name)
		}
	}
}

func TestExperimentFilterMatchesWholeWords(t *testing.T) {
	o := labOptions(t)
	o.Quick, o.Only = true, []string{"storage-nfs", "ksm", "recovery-hang-ipmi"}
	want := []string{
		"recovery-hang-ipmi", "ksm", "storage-nfs-migration", "storage-nfs-recovery", "storage-nfs-io",
		"storage-nfs-integrity-migration", "storage-nfs-integrity-recovery",
	}
	if diff := cmp.Diff(want, names(t, o)); diff != "" {
		t.Error(diff)
	}
	for _, bad := range []string{"", "migr", "migration-dirty-1", "storage-tape"} {
		o.Only = []string{"ksm", bad}
		if _, _, err := o.experiments(); !errors.Is(err, model.ErrInvalid) {
			t.Errorf("%q: got %v", bad, err)
		}
	}
}

func TestTheTwoKindsOfReplicationAreSelectedSeparately(t *testing.T) {
	o := labOptions(t)
	for _, name := range []string{"storage-zfs", "storage-zfs-sync"} {
		o.Only = []string{name}
		var want []string
		for _, end := range []string{"migration", "recovery", "io", "integrity-migration", "integrity-recovery"} {
			want = append(want, name+"-"+end)
		}
		if diff := cmp.Diff(want, names(t, o)); diff != "" {
			t.Error(diff)
		}
	}
}

func TestSynchronousReplicationMayLoseNothingAndSkipsNoExperiment(t *testing.T) {
	site, specs, err := labOptions(t).experiments()
	testutil.Must(t, err)
	for _, s := range site.Storages() {
		if s.Scheduled() != (s.Name == "zfs") || s.Synchronous != (s.Name == "zfs-sync") {
			t.Errorf("got %+v", s)
		}
	}
	for _, s := range specs {
		scheduled := s
		scheduled.Storage = "zfs"
		if reason := skipReason(site, s); s.Storage == "zfs-sync" && reason != skipReason(site, scheduled) {
			t.Errorf("%s: the obstacle is %q", s.Name, reason)
		}
	}
}

func TestResumingOldStudyAddsIntegrityExperiments(t *testing.T) {
	o := labOptions(t)
	o.Only = []string{"integrity"}
	site, specs, err := o.experiments()
	testutil.Must(t, err)
	s := testutil.Value(result.Load("report/testdata"))(t)
	// A migration and a recovery, of a VM and a container, on five storages.
	if todo := mergeExperiments(s, site, specs); len(todo) != 20 {
		t.Errorf("got %v", names(t, o))
	}
	for _, v := range s.Verdicts() {
		if v.Loss().Outcome == result.Met {
			t.Errorf("%s meets the criterion before they have run", v.Storage)
		}
	}
}

// fakeRun runs or resumes three experiments of four trials each, without a site.
func fakeRun(ctx context.Context, t *testing.T, o Options, trial func(*runner) error) Outcome {
	t.Helper()
	o.Runs, o.Only = 4, []string{"migration-dirty"}
	site, specs, err := o.experiments()
	testutil.Must(t, err)
	s := testutil.Value(openStudy(o))(t)
	r := newRunner(o, site, s, mergeExperiments(s, site, specs))
	r.reset = func(context.Context) error { return nil }
	r.perform = func(ctx context.Context) error {
		return r.repeat(ctx, func(t *result.Trial) error {
			t.Set("n", float64(r.trialNumber()))
			return trial(r)
		})
	}
	return r.run(ctx)
}

func states(t *testing.T, dir string) (all []string) {
	for _, e := range testutil.Value(result.Load(dir))(t).Experiments {
		all = append(all, fmt.Sprint(e.Status(), " ", e.Values("n"), " ", len(e.Errors())))
	}
	return all
}

func TestAFailedTrialIsRecordedAndTheRestStillRun(t *testing.T) {
	o := labOptions(t)
	out := fakeRun(t.Context(), t, o, func(r *runner) error {
		if r.experiment.DirtyMiBPS == 10 && r.trialNumber() == 2 || r.experiment.DirtyMiBPS == 50 {
			return errors.New("broken")
		}
		return nil
	})
	want := []string{"failed [1 3 4] 1", "failed [] 3", "done [1 2 3 4] 0"}
	if diff := cmp.Diff(want, states(t, o.Out)); diff != "" || out.Err != nil || len(out.Journal.Failures) != 4 {
		t.Errorf("%v, %v: %s", out.Err, out.Journal.Failures, diff)
	}
	fakeRun(t.Context(), t, o, func(*runner) error {
		t.Error("a failed trial was repeated")
		return nil
	})
}

func TestAnInterruptedRunResumesAtTheTrialThatWasCutShort(t *testing.T) {
	o := labOptions(t)
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	out := fakeRun(ctx, t, o, func(r *runner) error {
		if r.experiment.DirtyMiBPS == 50 && r.trialNumber() == 3 {
			interrupt()
		}
		return nil
	})
	if diff := cmp.Diff([]string{"done [1 2 3 4] 0", "incomplete [1 2] 0", "incomplete [] 0"},
		states(t, o.Out)); diff != "" || out.Err == nil {
		t.Errorf("%v: %s", out.Err, diff)
	}
	trials := 0
	out = fakeRun(t.Context(), t, o, func(*runner) error { trials++; return nil })
	if trials != 6 || out.Err != nil || out.Study.Resumed != 1 || len(out.Study.WithStatus(result.Done)) != 3 {
		t.Errorf("%d trials, %v: %v", trials, out.Err, states(t, o.Out))
	}
}

func TestAFaultThatWasNotConfirmedEndsTheRunWithoutAFailedTrial(t *testing.T) {
	o := labOptions(t)
	out := fakeRun(t.Context(), t, o, func(*runner) error { return fmt.Errorf("inject: %w", testbed.ErrAborted) })
	if !errors.Is(out.Err, testbed.ErrAborted) || len(out.Study.WithStatus(result.Incomplete)) != 3 {
		t.Errorf("%v: %v", out.Err, states(t, o.Out))
	}
}

func TestADirectoryWithOtherContentIsLeftAlone(t *testing.T) {
	for want, change := range map[string]func(*Options){
		"started without --quick":   func(o *Options) { o.Quick = true },
		"started without --image":   func(o *Options) { o.Image = "debian.qcow2" },
		"started with --memory 512": func(o *Options) { o.MemoryMiB = 1024 },
		"started without --cluster": func(o *Options) { o.Cluster = &testbed.Cluster{UUID: "u"} },
		"would overwrite":           func(o *Options) { o.Preset = &Preset{Name: "demo"} },
		"is not from a study": func(o *Options) {
			testutil.Must(t, os.Rename(filepath.Join(o.Out, result.File), filepath.Join(o.Out, "report.docx")))
		},
	} {
		o := labOptions(t)
		testutil.Must(t, testutil.Value(openStudy(o))(t).Save(o.Out))
		change(&o)
		if _, err := openStudy(o); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
		if files := testutil.Value(os.ReadDir(o.Out))(t); len(files) != 1 {
			t.Errorf("%s: the directory has %v", want, files)
		}
	}
}

func TestOnlyOneRunWritesToADirectory(t *testing.T) {
	dir := t.TempDir()
	defer testutil.Value(lockDirectory(dir))(t).Close()
	if _, err := lockDirectory(dir); !errors.Is(err, model.ErrConflict) {
		t.Errorf("got %v", err)
	}
}

func TestTimeLeftEstimateScalesWithObservedSpeed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := &result.Experiment{Kind: result.Quorum, Runs: 100}
		p := newProgress(Options{}, []*result.Experiment{e})
		e.Trials = make([]result.Trial, 50)
		time.Sleep(3 * 50 * estimate(e.Spec))
		if ratio := float64(p.timeLeft()) / float64(50*estimate(e.Spec)); ratio < 2.5 || ratio > 3 {
			t.Errorf("on a machine that is three times slower, the estimate grew by %.2f", ratio)
		}
	})
}

func TestTheEstimateLeavesOutFinishedTrials(t *testing.T) {
	o := labOptions(t)
	o.Runs, o.Only = 4, []string{"migration-dirty"}
	_, whole, err := List(o)
	testutil.Must(t, err)
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	fakeRun(ctx, t, o, func(r *runner) error {
		if r.experiment.DirtyMiBPS == 50 {
			interrupt()
		}
		return nil
	})
	all, rest, err := List(o)
	testutil.Must(t, err)
	if done := 4 * estimate(all[0].Spec); len(all[0].Trials) != 4 || rest != whole-done {
		t.Errorf("%v of %v remain after %d trials that take %v", rest, whole, len(all[0].Trials), done)
	}
}

func TestTheEstimateCountsEachBootOfAnEmulatedImage(t *testing.T) {
	p := progress{todo: []*result.Experiment{
		{Kind: result.Migration, Storage: "dir", Runs: 5},
		{Kind: result.Recovery, Storage: "dir", Runs: 3},
	}}
	probe := p.remainingWork()
	p.boot = emulatedBoot
	if extra := p.remainingWork() - probe; extra != 4*emulatedBoot {
		t.Errorf("the first boot and three recoveries add %v", extra)
	}
}

func TestTrialOrderAndDirectionAreBalancedOverFourTrials(t *testing.T) {
	// An experiment can be resumed at any trial, and can inherit its guests on different nodes.
	for first := 1; first <= 4; first++ {
		for _, twinOnOtherNode := range []bool{false, true} {
			onOtherNode, seen := false, map[string]bool{}
			for number := first; number < first+4; number++ {
				order, from := trialOrder(number, onOtherNode == twinOnOtherNode), map[migrationMethod]bool{}
				for _, m := range order {
					if m == bySauh {
						from[m], onOtherNode = onOtherNode, !onOtherNode
					} else {
						from[m], twinOnOtherNode = twinOnOtherNode, !twinOnOtherNode
					}
				}
				if len(order) != 3 || len(from) != 3 || order[1] == byPlainQMP ||
					from[bySauh] != from[byPrioritizedQMP] {
					t.Errorf("trial %d: order %v, from the other node %v", number, order, from)
				}
				seen[fmt.Sprint(from[bySauh],
					slices.Index(order, bySauh) < slices.Index(order, byPrioritizedQMP))] = true
			}
			if len(seen) != 4 {
				t.Errorf("from trial %d: got only %v", first, seen)
			}
		}
	}
}

func TestThePhasesOfAMigrationAddUpToItsTotal(t *testing.T) {
	const ms = time.Millisecond
	var trial result.Trial
	recordMigration(&trial, journal.MigrationResult{
		Begin: time.Second, End: 2 * time.Second, LongestPingGap: 90 * ms, Sent: 200, Lost: 1, CopyTime: 800 * ms,
		Downtime: 30 * ms,
		Rounds: []model.MigrationRound{
			{Round: 1, Phase: "precopy", MS: 600, Bytes: 8 << 20, DirtyBytesPerSec: 7 << 20},
			{Round: 2, LastRound: 3, Phase: "precopy", MS: 70, Bytes: 1 << 20, DirtyBytesPerSec: 5 << 20},
			{Round: 4, Phase: "switchover", MS: 28, Bytes: 1 << 20},
		},
	})
	want := map[string]float64{
		result.DowntimeMS: 90, result.TotalMS: 1000, result.PingLossPct: 0.5, result.Rounds: 4, result.SentMiB: 10,
		result.DirtyMiBPS:  7,
		result.FirstCopyMS: 700, result.IterativeMS: 70, result.StopCopyMS: 30, result.OverheadMS: 200,
	}
	if diff := cmp.Diff(want, trial.Values); diff != "" {
		t.Error(diff)
	}
}

func TestOutageLastsUntilNextReplyOrEndOfTrial(t *testing.T) {
	const ms = time.Millisecond
	echoes := []journal.Echo{
		{At: 10 * ms, Trip: ms},
		{At: 20 * ms, Trip: -1},
		{At: 30 * ms, Trip: 481 * ms},
		{At: 599 * ms, Trip: ms},
		{At: 700 * ms, Trip: -1},
	}
	var trial result.Trial
	if got := recordOutages(&trial, echoes, 0, time.Second, 0); got != 900*ms {
		t.Errorf("got %v: %v", got, trial.Series)
	}
}

func TestTwoWritersFailATrial(t *testing.T) {
	var trial result.Trial
	err := recordWriters(&trial, map[string][]testbed.Sample{
		result.WritersSeries: {{Value: 1}, {Value: 2}, {Value: 1}},
	}, 0)
	if err == nil || trial.Values[result.Writers] != 2 {
		t.Errorf("got %v, %v", trial.Values, err)
	}
}
