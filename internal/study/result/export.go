package result

import (
	"bytes"
	"encoding/csv"
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Summary is the content of summary.json.
type Summary struct {
	Format      int                 `json:"format"`
	Begin       time.Time           `json:"begin"`
	Seconds     float64             `json:"seconds"`
	Settings    Settings            `json:"settings"`
	Environment Environment         `json:"environment"`
	Verdicts    []Verdict           `json:"verdicts"`
	Experiments []ExperimentSummary `json:"experiments"`
}

// ExperimentSummary replaces an experiment's trials with their statistics.
type ExperimentSummary struct {
	Spec
	Status  Status           `json:"status"`
	Skipped string           `json:"skipped,omitempty"`
	Errors  []string         `json:"errors,omitempty"`
	Metrics map[string]Stats `json:"metrics"`
	// Ratios compare DowntimeMS and TotalMS with the baseline, if there is one.
	Ratios map[string]*Ratio `json:"ratios,omitempty"`
}

// Summary condenses the study.
func (s *Study) Summary() Summary {
	sum := Summary{
		Format: Format, Begin: s.Begin, Seconds: s.Seconds, Settings: s.Settings, Environment: s.Environment,
		Verdicts: s.Verdicts(), Experiments: []ExperimentSummary{},
	}
	for _, e := range s.Experiments {
		metrics := map[string]Stats{}
		for _, t := range e.Trials {
			for name := range t.Values {
				if _, done := metrics[name]; !done && t.Error == "" {
					metrics[name] = e.Stats(name)
				}
			}
		}
		sum.Experiments = append(sum.Experiments,
			ExperimentSummary{e.Spec, e.Status(), e.Skipped, e.Errors(), metrics, e.Ratios()})
	}
	return sum
}

// JSON encodes the summary.
func (s Summary) JSON() ([]byte, error) {
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	enc.SetIndent("", "  ")
	err := enc.Encode(s)
	return b.Bytes(), err
}

// CSV returns the raw data as files by name. Rows are joined by the columns experiment and run.
func (s *Study) CSV() map[string][]byte {
	tables := map[string][][]string{
		"trials.csv": {{"experiment", "run", "storage", "begin", "node", "target", "fenced_by", "error"}},
		"values.csv": {{"experiment", "run", "metric", "value"}},
		"rounds.csv": {{"experiment", "run", "round", "last_round", "phase", "ms", "bytes", "dirty_bytes_per_s"}},
		"series.csv": {{"experiment", "run", "series", "seconds", "value"}},
	}
	for _, e := range s.Experiments {
		for i, t := range e.Trials {
			add := func(file string, cells ...string) {
				tables[file] = append(tables[file], append([]string{text(e.Name), strconv.Itoa(i + 1)}, cells...))
			}
			add("trials.csv", text(e.Storage), t.Begin.Format(time.RFC3339), text(t.Node), text(t.Target),
				text(t.FencedBy), text(t.Error))
			for _, name := range slices.Sorted(maps.Keys(t.Values)) {
				add("values.csv", text(name), number(t.Values[name]))
			}
			for _, r := range t.Rounds {
				add("rounds.csv", number(r.Round), number(max(r.Round, r.LastRound)), text(r.Phase), number(r.MS),
					number(r.Bytes), number(r.DirtyBytesPerSec))
			}
			for _, name := range slices.Sorted(maps.Keys(t.Series)) {
				for _, p := range t.Series[name] {
					add("series.csv", text(name), number(p[0]), number(p[1]))
				}
			}
		}
	}
	files := map[string][]byte{}
	for name, rows := range tables {
		var b bytes.Buffer
		_ = csv.NewWriter(&b).WriteAll(rows) // a buffer does not fail
		files[name] = b.Bytes()
	}
	return files
}

// text keeps a spreadsheet from evaluating a cell as a formula.
func text(cell string) string {
	if trimmed := strings.TrimLeft(cell, " \t\r\n"); trimmed != "" && strings.ContainsRune("=+-@", rune(trimmed[0])) {
		return "'" + cell
	}
	return cell
}

func number[T int | int64 | float64](v T) string { return strconv.FormatFloat(float64(v), 'f', -1, 64) }
