package report

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/study/result"
)

func TestOldResultsAreMarkedAsLackingIntegrityWorkload(t *testing.T) {
	s := example(t)
	for language, want := range map[string]string{"en": "lost (ledger only)", "id": "hilang (hanya ledger)"} {
		s.Language = language
		d := newDocument(s)
		for _, page := range []string{string(d.html(false)), string(d.slides())} {
			if !strings.Contains(page, want) || !strings.Contains(page, d.ledgerOnly()) {
				t.Errorf("%s: the report or the slides lack the remark", language)
			}
		}
	}
}

func TestReportDistinguishesLossFromCorruption(t *testing.T) {
	checked := func(lost, corrupt float64) []result.Trial {
		return []result.Trial{{Values: map[string]float64{
			result.RecoveryS: 9, result.IntegrityAcknowledged: 80, result.IntegrityLost: lost,
			result.IntegrityCorrupt: corrupt,
		}}}
	}
	cases := map[string][]result.Trial{
		"Ceph met all four criteria":                                checked(0, 0),
		"no corruption, but the last writes were lost (Ceph): 7 of": checked(7, 0),
		"No: 1 check found 2 corrupt blocks (Ceph)":                 checked(0, 2),
		"a trial failed before its disk had been read back":         append(checked(0, 0), result.Trial{Error: "x"}),
		"Ceph: the ledger lost nothing, but the verdict also needs": nil,
	}
	for want, trials := range cases {
		s := example(t)
		s.BothWorkloads = true
		s.Experiments = append(s.Experiments, &result.Experiment{
			Trials: trials,
			Name:   "storage-ceph-integrity-recovery", Kind: result.Recovery, Fault: result.PowerCut, Storage: "ceph",
			Load: result.ParallelWrites, Runs: 1,
		})
		text := mustBeSound(t, want, s)
		for sentence := range cases {
			if got := strings.Contains(text, sentence); got != (sentence == want) {
				t.Errorf("the report for %q contains %q: %v", want, sentence, got)
			}
		}
	}
}
