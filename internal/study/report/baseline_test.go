package report

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/study/result"
)

func TestReportAndSlidesJudgeRatioByConfidenceInterval(t *testing.T) {
	for _, c := range []struct {
		preset    string
		downtimes []float64 // against 100 ms with equal priority
		want      []string
	}{
		{"", []float64{90, 95, 100, 100, 105, 110}, []string{
			"1.00 times as long (95\u00a0% interval 0.90–1.10)", "target of 1.1 was met.", "1,1 kali, terpenuhi.",
		}},
		{"", []float64{111, 130, 130, 130, 130, 150}, []string{
			">1.11–1.50<", ">1,11–1,50<", "✗ missed", "was missed in 1 of 2 comparisons",
		}},
		{"", []float64{100, 130, 130, 130, 130, 150}, []string{
			"? inconclusive", "cannot tell", "belum dapat memastikan", "study run --only migration-baseline --runs 24",
		}},
		{"demo", []float64{120, 140}, []string{
			"2 pairs, too few for an interval), the downtime was 1.30 times as long (range 1.20–1.40)",
			"sauh bench migration --only idle --runs 20”",
		}},
	} {
		e := &result.Experiment{Name: "migration-idle", Kind: result.Migration, Load: result.Idle}
		for _, v := range c.downtimes {
			e.Trials = append(e.Trials, result.Trial{Values: map[string]float64{
				result.DowntimeMS: v, result.QMPDowntimeMS: 500, result.TunedDowntimeMS: 100,
				result.TotalMS: 900, result.QMPTotalMS: 500, result.TunedTotalMS: 1000,
			}})
		}
		mustShowEverywhere(t, &result.Study{Preset: c.preset, Experiments: []*result.Experiment{e}}, c.want...)
	}
}

// mustShowEverywhere looks for each text in the page, the source of the Word file and that of the slides, in either
// language.
func mustShowEverywhere(t *testing.T, s *result.Study, texts ...string) {
	t.Helper()
	formats := map[string]string{}
	for _, s.Language = range []string{"en", "id"} {
		d := newDocument(s)
		formats["page"] += string(d.html(true))
		formats["Word file"] += string(d.html(false))
		formats["slides"] += string(d.slides())
	}
	for name, got := range formats {
		for _, want := range texts {
			if !strings.Contains(got, want) {
				t.Errorf("%q is not in the %s", want, name)
			}
		}
	}
}
