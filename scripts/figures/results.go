package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"sauh.dev/sauh/internal/study/journal"
	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/testutil/figure"
)

// The output directories of `make study` (the experiment suite), and of the parts of `make bench` that run the study's
// experiments.
const (
	fullStudy      = "study"
	benchMigration = "bench-migration"
	benchStorage   = "bench-storage"
)

// guestMiB is the memory of the study's guest that the page states.
const guestMiB = 512

// origin is where a figure was measured.
type origin struct{ commit, host string }

// originOf returns the commit and the host of a run. ok is false for a build that does not know its commit.
func originOf(h journal.Host) (_ origin, ok bool) {
	commit := regexp.MustCompile(`^[0-9a-f]{8}`).FindString(h.Commit)
	ok = commit != ""
	if strings.Contains(h.Commit, "-dirty") {
		commit += "-dirty"
	}
	host := fmt.Sprintf("%s, %d cores, %d GiB, %s, Linux %s", h.CPU, h.Cores, (h.MemoryMiB+512)>>10, h.System, h.Kernel)
	return origin{commit, host}, ok
}

// measurement is a figure (one measured value) with its origin. It is the zero value if there is no result.
type measurement struct {
	figure.Figure
	from origin
	at   time.Time // when its run began
}

// results are the newest measurements.
type results struct {
	studies map[string]*result.Study // by directory
	figures map[string]measurement   // by name
	notes   []string
	// written and kept count the rows with and without a result.
	written, kept int
	// lookups records the tables' lookups, so that a test can check that the runs provide them.
	lookups []lookup
}

// lookup is a metric of an experiment, or the name of a figure.
type lookup struct{ dir, experiment, metric, name string }

func (r *results) note(format string, args ...any) {
	r.notes = append(r.notes, fmt.Sprintf(format, args...))
}

func load(out string) (*results, error) {
	r := &results{studies: map[string]*result.Study{}, figures: map[string]measurement{}}
	for _, name := range []string{fullStudy, benchMigration, benchStorage} {
		if err := r.loadStudy(name, filepath.Join(out, name)); err != nil {
			return nil, err
		}
	}
	paths, err := filepath.Glob(filepath.Join(out, "test", "bench", "*", "*.figures"))
	for i := 0; err == nil && i < len(paths); i++ {
		err = r.loadFigures(paths[i])
	}
	return r, err
}

func (r *results) loadStudy(name, dir string) error {
	s, err := result.Load(dir)
	if os.IsNotExist(err) {
		return nil
	} else if err != nil {
		return fmt.Errorf("%w; move %s away", err, dir)
	}
	switch _, known := originOf(s.Environment.Host); {
	case !known:
		r.note("Ignored %s: it names no commit.", dir)
	case name == fullStudy && s.Settings != result.Settings{MemoryMiB: guestMiB} || len(s.Environment.Earlier) > 0:
		r.note("Ignored %s: it was run with options, or resumed with other software.", dir)
	case len(s.WithStatus(result.Incomplete)) > 0:
		r.note("Ignored %s: it is incomplete.", dir)
	default:
		r.studies[name] = s
	}
	return nil
}

// loadFigures reads lines of JSON. Each is either a figure, or a header with the host and start time of the run that
// measured the figures after it.
func (r *results) loadFigures(path string) error {
	text, err := os.ReadFile(path)
	var run measurement
	var known bool
	for data := range strings.Lines(string(text)) {
		var line struct {
			figure.Figure
			Host  *journal.Host
			Began time.Time
		}
		if err := json.Unmarshal([]byte(data), &line); err != nil {
			return fmt.Errorf("%s is damaged, so remove it: %w", path, err)
		}
		switch {
		case line.Host != nil:
			run.at = line.Began
			run.from, known = originOf(*line.Host)
		case !known:
			r.note("Ignored %q in %s: it names no commit.", line.Name, path)
		case line.Unmeasured:
			r.note("Ignored %q in %s: its measurement failed.", line.Name, path)
		case !run.at.Before(r.figures[line.Name].at):
			r.figures[line.Name] = measurement{line.Figure, run.from, run.at}
		}
	}
	return err
}

func (r *results) figure(name string) measurement {
	r.lookups = append(r.lookups, lookup{name: name})
	return r.figures[name]
}

// study returns nil for a directory without usable results.
func (r *results) study(dir string) (*result.Study, origin) {
	s := r.studies[dir]
	if s == nil {
		return nil, origin{}
	}
	from, _ := originOf(s.Environment.Host) // loadStudy has checked it
	return s, from
}

// experiment returns the named experiment if it has measured the metric, and otherwise nil.
func (r *results) experiment(dir, name, metric string) (*result.Experiment, origin) {
	r.lookups = append(r.lookups, lookup{dir: dir, experiment: name, metric: metric})
	s, from := r.study(dir)
	if s == nil || s.Find(name).Stats(metric).N == 0 {
		return nil, origin{}
	}
	return s.Find(name), from
}
