package result

import (
	"bytes"
	"encoding/csv"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/study/journal"
	"sauh.dev/sauh/internal/testutil"
)

type values = map[string]float64

func passing() *Study {
	return &Study{
		Format: Format, ID: "id",
		Environment: Environment{Host: journal.Host{Cores: 2}, Storages: []Storage{{Name: "a"}, {Name: "unused"}}},
		Experiments: []*Experiment{
			{Name: "migration", Kind: Migration, Storage: "a", Runs: 1, Polls: 5, Quorate: 5, Trials: []Trial{
				{Values: values{DowntimeMS: 999, Acknowledged: 7, Lost: 0}},
			}},
			{Name: "recovery", Kind: Recovery, Storage: "a", Runs: 1, Trials: []Trial{
				{Values: values{RecoveryS: 119, Acknowledged: 3, Lost: 0}},
			}},
		},
	}
}

func TestEachCriterionIsJudgedByItsOwnEvidence(t *testing.T) {
	add := func(i int, t Trial) func(*Study) {
		return func(s *Study) { s.Experiments[i].Trials = append(s.Experiments[i].Trials, t) }
	}
	for name, c := range map[string]struct {
		change func(*Study)
		want   [5]Outcome // the criteria, then the verdict
	}{
		"all met": {func(*Study) {}, [5]Outcome{Met, Met, Met, Met, Met}},
		"one poll without quorum": {func(s *Study) {
			s.Experiments[1].Polls = 1
		}, [5]Outcome{Missed, Met, Met, Met, Missed}},
		"no polls": {func(s *Study) {
			s.Experiments[0].Polls, s.Experiments[0].Quorate = 0, 0
		}, [5]Outcome{NotMeasured, Met, Met, Met, NotMeasured}},
		"one slow migration": {
			add(0, Trial{Values: values{DowntimeMS: 1000}}), [5]Outcome{Met, Missed, Met, Met, Missed},
		},
		"a migration failed": {add(0, Trial{Error: "x"}), [5]Outcome{Met, Inconclusive, Met, Met, Inconclusive}},
		"only its baseline failed": {
			add(0, Trial{Error: "x", Values: values{DowntimeMS: 1}}), [5]Outcome{Met, Met, Met, Met, Met},
		},
		"one slow recovery": {
			add(1, Trial{Values: values{RecoveryS: 120, Lost: 0}}), [5]Outcome{Met, Met, Missed, Met, Missed},
		},
		"a guest never recovered": {
			add(1, Trial{Error: "x"}), [5]Outcome{Met, Met, Inconclusive, Inconclusive, Inconclusive},
		},
		"a recovery took too long": {func(s *Study) {
			t := Trial{Error: "x"}
			t.SetIfExceeded(RecoveryS, 240, RecoveryLimitS)
			t.SetIfExceeded(DowntimeMS, 999.5, DowntimeLimitMS)
			add(1, t)(s)
		}, [5]Outcome{Met, Met, Missed, Inconclusive, Missed}},
		"none from an isolated node": {func(s *Study) {
			s.Experiments[0].Kind, s.Experiments[0].Fault = Quorum, CablePull
			add(0, Trial{Error: "x", Values: values{Lost: 0}})(s)
		}, [5]Outcome{Met, Met, Inconclusive, Met, Inconclusive}},
		"a second failover failed": {func(s *Study) {
			s.Experiments[1].Kind = Availability
			add(1, Trial{Error: "x", Values: values{DowntimeMS: 1, RecoveryS: 1, Lost: 0}})(s)
		}, [5]Outcome{Met, Met, Inconclusive, Inconclusive, Inconclusive}},
		"a write was lost": {
			add(1, Trial{Values: values{RecoveryS: 1, Lost: 1}}), [5]Outcome{Met, Met, Met, Missed, Missed},
		},
		"wrong in a failure": {
			add(0, Trial{Error: "x", Values: values{DowntimeMS: 1, Wrong: 1}}),
			[5]Outcome{Met, Met, Met, Missed, Missed},
		},
		"no node failed": {func(s *Study) {
			s.Experiments[1].Trials = nil
		}, [5]Outcome{Met, Met, NotMeasured, NotMeasured, NotMeasured}},
	} {
		s := passing()
		c.change(s)
		all := s.Verdicts()
		if len(all) != 1 {
			t.Fatalf("%s: %d verdicts", name, len(all))
		}
		got := [5]Outcome{4: all[0].Outcome}
		for i, criterion := range all[0].Criteria {
			got[i] = criterion.Outcome
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestALossOnOneStorageDoesNotCountAgainstAnother(t *testing.T) {
	s := passing()
	s.Experiments = append(s.Experiments, &Experiment{
		Kind: Recovery, Storage: "unused", Trials: []Trial{{Values: values{RecoveryS: 1, Acknowledged: 9, Lost: 4}}},
	})
	if v := s.Verdicts(); v[0].Outcome != Met || v[1].Outcome != Missed || *v[1].Criteria[3].Measured != 4 {
		t.Errorf("got %+v", v)
	}
}

func TestStatisticsLeaveOutFailedTrials(t *testing.T) {
	e := &Experiment{Trials: []Trial{{Error: "x", Values: values{"v": 99}}, {}}}
	for _, v := range []float64{4, 1, 3, 2, math.NaN(), math.Inf(1)} {
		var trial Trial
		trial.Set("v", v)
		e.Trials = append(e.Trials, trial)
	}
	if diff := cmp.Diff(Stats{N: 4, Median: 2.5, Min: 1, Max: 4, Q1: 1.75, Q3: 3.25, Sum: 10},
		e.Stats("v")); diff != "" {
		t.Error(diff)
	}
	if got := e.Typical("v").Values["v"]; got != 3 {
		t.Errorf("the typical trial has %v", got)
	}
}

func TestTextInCSVIsNeverAFormula(t *testing.T) {
	s := passing()
	s.Experiments[0].Storage = "=1+1"
	s.Experiments[0].Trials[0] = Trial{
		Node: " @SUM(A1)", Error: "-a,\"b\"\nc", Series: map[string][]Point{"+x": {{-0.5, -1}}},
	}
	read := func(name string) []string {
		return testutil.Value(csv.NewReader(bytes.NewReader(s.CSV()[name])).ReadAll())(t)[1]
	}
	want := []string{"migration", "1", "'=1+1", "0001-01-01T00:00:00Z", "' @SUM(A1)", "", "", "'-a,\"b\"\nc"}
	if diff := cmp.Diff(want, read("trials.csv")); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff([]string{"migration", "1", "'+x", "-0.5", "-1"}, read("series.csv")); diff != "" {
		t.Error(diff)
	}
}

func TestLoadExplainsAFileThatItCannotUse(t *testing.T) {
	dir := t.TempDir()
	testutil.Must(t, passing().Save(dir))
	if diff := cmp.Diff(passing(), testutil.Value(Load(dir))(t)); diff != "" {
		t.Error(diff)
	}
	for text, want := range map[string]string{
		`{"format":1,"id":`:       "is damaged",
		`{"format":2,"begin":[]}`: "upgrade Sauh",
		`{"format":1,"id":"a"}`:   "was not written by",
		`{}`:                      "was not written by",
		`{"format":1,"id":"a","experiments":[null]}`: "was not written by",
	} {
		testutil.Must(t, os.WriteFile(filepath.Join(dir, File), []byte(text), 0o600))
		if _, err := Load(dir); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", text, err, want)
		}
	}
}

func TestARestartMigrationIsNotJudgedAsALiveOne(t *testing.T) {
	for _, trial := range []Trial{{Values: map[string]float64{RestartDowntimeMS: 3000}}, {Error: "x"}} {
		s := passing()
		want := s.Verdicts()[0].Criteria[1]
		restart := &Experiment{
			Kind: Migration, Container: true, Storage: s.Experiments[0].Storage, Trials: []Trial{trial},
		}
		s.Experiments = append(s.Experiments, restart)
		if got := s.Verdicts()[0].Criteria[1]; got.Outcome != Met || got.N != want.N {
			t.Errorf("with %+v: got %+v", trial, got)
		}
		s.Experiments = []*Experiment{restart}
		if got := s.Verdicts()[0].Criteria[1]; got.Outcome != NotMeasured {
			t.Errorf("only %+v: got %+v", trial, got)
		}
	}
}
