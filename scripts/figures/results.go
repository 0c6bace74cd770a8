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

// The output directories of `make study`, and of the areas of `make bench` that are presets of the study.
const (
	fullStudy      = "study"
	benchMigration = "bench-migration"
	benchStorage   = "bench-storage"
)

// guestMiB is the memory of the study's guest that the page states.
const guestMiB = 512

// origin is where a figure was measured.
type origin struct{ commit, host string }

// originOf fails for a build that does not know its commit.
func originOf(h journal.Host) (_ origin, ok bool) {
	commit := regexp.MustCompile(`^[0-9a-f]{8}`).FindString(h.Commit)
	ok = commit != ""
	if strings.Contains(h.Commit, "-dirty") {
		commit += "-dirty"
	}
	host := fmt.Sprintf("%s, %d cores, %d GiB, %s, Linux %s", h.CPU, h.Cores, (h.MemoryMiB+512)>>10, h.System, h.Kernel)
	return origin{commit, host}, ok
}

// measured is a figure with its origin. It is the zero value if there is no result.
type measured struct {
	figure.Figure
	from origin
	at   time.Time // when its run began
}

// results are the newest measurements.
type results struct {
	studies map[string]*result.Study // by directory
	figures map[string]measured      // by name
	notes   []string
	// written and kept count the rows with and without a result.
	written, kept int
	// asked records the tables' lookups, so that a test can check that the runs provide them.
	asked []lookup
}

// lookup is a metric of an experiment, or the name of a figure.
type lookup struct{ dir, experiment, metric, name string }

func (r *results) note(format string, args ...any) {
	r.notes = append(r.notes, fmt.Sprintf(format, args...))
}

func load(out string) (*results, error) {
	r := &results{studies: map[string]*result.Study{}, figures: map[string]measured{}}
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

// loadFigures reads lines of JSON. Each is a figure, or the host and the start of the run of the figures after it.
func (r *results) loadFigures(path string) error {
	text, err := os.ReadFile(path)
	var run measured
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
			r.figures[line.Name] = measured{line.Figure, run.from, run.at}
		}
	}
	return err
}

func (r *results) figure(name string) measured {
	r.asked = append(r.asked, lookup{name: name})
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

// experiment returns one that has measured the metric, or nil.
func (r *results) experiment(dir, name, metric string) (*result.Experiment, origin) {
	r.asked = append(r.asked, lookup{dir: dir, experiment: name, metric: metric})
	s, from := r.study(dir)
	if s == nil || s.Find(name).Stats(metric).N == 0 {
		return nil, origin{}
	}
	return s.Find(name), from
}
