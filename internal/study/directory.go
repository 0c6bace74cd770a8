package study

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/study/journal"
	"sauh.dev/sauh/internal/study/report"
	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/study/testbed"
)

// lockDirectory creates the output directory and keeps other runs out of it.
func lockDirectory(dir string) (io.Closer, error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, model.Invalidf("out", "%v: choose a directory that you can write to", err)
	}
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	// Some network file systems cannot lock a directory, which is no reason to refuse them.
	if errors.Is(unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB), unix.EWOULDBLOCK) {
		_ = f.Close()
		return nil, model.Errorf(model.ErrConflict,
			"another run is writing to %s: wait for it, or choose another --out", dir)
	}
	return f, nil
}

// outputs are the names that a run writes in its directory.
func outputs() []string {
	return append(report.Outputs(), result.File, "run.json", "probes", "logs")
}

// openStudy resumes the study in the output directory, or starts one. A preset (the demo or a benchmark) replaces only
// the results of another preset.
func openStudy(o Options) (*result.Study, error) {
	settings := result.Settings{Quick: o.Quick, Runs: o.Runs, MemoryMiB: o.MemoryMiB}
	if o.Image != "" {
		settings.Image = filepath.Base(o.Image)
	}
	if o.Cluster != nil {
		settings.Cluster = o.Cluster.UUID
	}
	s, err := result.Load(o.Out)
	switch {
	case err == nil && s.Preset == "" && o.Preset != nil:
		return nil, model.Invalidf("out",
			"%s holds a study, which this command would overwrite: choose another directory", o.Out)
	case o.Preset != nil:
		// A preset always replaces these files. It removes the other outputs only if study.json shows that an earlier
		// run wrote them.
		names := []string{"summary.json", "report.html", "run.json", "probes", "logs"}
		if err == nil {
			names = outputs()
		}
		for _, name := range names {
			if err := os.RemoveAll(filepath.Join(o.Out, name)); err != nil {
				return nil, fmt.Errorf("clear %s: %w", o.Out, err)
			}
		}
	case err == nil && s.Preset == "":
		if diff := describeChangedSetting(s.Settings, settings); diff != "" {
			return nil, model.Invalidf("out", "the study in %s was started %s: use the same options to resume it, or "+
				"choose another directory", o.Out, diff)
		}
		s.Language = cmp.Or(o.Language, s.Language)
		return s, nil
	case errors.Is(err, unix.ENOTDIR) || errors.Is(err, fs.ErrPermission):
		return nil, model.Invalidf("out", "%v: choose a directory that you can write to", err)
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return nil, err
	default:
		for _, name := range outputs() {
			if _, err := os.Lstat(filepath.Join(o.Out, name)); err == nil {
				return nil, model.Invalidf("out",
					"%s already contains %s, which is not from a study: choose another directory", o.Out, name)
			}
		}
	}
	s = &result.Study{
		Format: result.Format, ID: strings.ToLower(rand.Text()[:8]), Language: cmp.Or(o.Language, "en"),
		Settings:    settings,
		Begin:       time.Now().Truncate(time.Second),
		Environment: result.Environment{Host: journal.DescribeHost(o.Version)},
	}
	if s.BothWorkloads = o.Preset == nil; o.Preset != nil {
		s.Preset = o.Preset.Name
	}
	return s, nil
}

// describeChangedSetting describes the first original setting of a study that differs from the current one, or returns
// "".
func describeChangedSetting(original, current result.Settings) string {
	with := func(set bool, option string) string {
		if set {
			return "with " + option
		}
		return "without " + strings.Fields(option)[0]
	}
	switch {
	case original.Cluster != current.Cluster && original.Cluster != "" && current.Cluster != "":
		return "on another cluster"
	case original.Cluster != current.Cluster:
		return with(original.Cluster != "", "--cluster")
	case original.Quick != current.Quick:
		return with(original.Quick, "--quick")
	case original.Runs != current.Runs:
		return with(original.Runs != 0, fmt.Sprintf("--runs %d", original.Runs))
	case original.Image != current.Image:
		return with(original.Image != "", "--image "+original.Image)
	case original.MemoryMiB != current.MemoryMiB:
		return fmt.Sprintf("with --memory %d", original.MemoryMiB)
	}
	return ""
}

// mergeExperiments adds the experiments and storages that a study lacks, and returns the selected experiments. An
// experiment that already has trials keeps its settings, and is skipped if the planned settings differ.
func mergeExperiments(s *result.Study, site testbed.Site, specs []result.Spec) (todo []*result.Experiment) {
	for _, storage := range site.Storages() {
		if !slices.ContainsFunc(s.Environment.Storages, func(old result.Storage) bool {
			return old.Name == storage.Name
		}) {
			s.Environment.Storages = append(s.Environment.Storages, storage)
		}
	}
	for _, spec := range specs {
		s.BothWorkloads = s.BothWorkloads || spec.Load == result.ParallelWrites
		e := s.Find(spec.Name)
		if e == nil {
			e = &result.Experiment{}
			s.Experiments = append(s.Experiments, e)
		}
		if len(e.Trials) == 0 {
			e.Spec = spec
		}
		switch e.Skipped = ""; {
		case e.Remaining() == 0:
		case e.Spec != spec:
			e.Skipped = "it was started with other settings, on storage " + e.Storage
		default:
			e.Skipped = skipReason(site, spec)
		}
		todo = append(todo, e)
	}
	return todo
}
