// Package study runs experiments on a cluster: quorum under faults, live migration under load, HA recovery, storage
// types, containers and KSM. The cluster is either the user's own or the lab, a test cluster in namespaces on this
// machine. The package implements `sauh study`; the demo and the benchmarks are presets of it.
//
// It plans, repeats and resumes experiments. Package testbed provides guests and faults, result holds the figures, and
// report presents them.
//
// Invariant: the results are saved after every trial, and a failed trial is recorded and never repeated. Start reading
// with [Run], then plan.go and runner.go.
package study

import (
	"cmp"
	"context"
	"io"
	"os"
	"path/filepath"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/study/journal"
	"sauh.dev/sauh/internal/study/report"
	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/study/testbed"
)

// Options select what to run.
type Options struct {
	// Out is the directory for the results. A study in it is resumed.
	Out string
	// Language is that of the report; "" keeps the study's, or is English.
	Language string
	Quick    bool
	// Runs replaces each experiment's number of trials, unless it is 0.
	Runs int
	// Only selects experiments by the first words of their names; nil selects all.
	Only []string
	// Storages are those to compare in the lab.
	Storages []string
	// Image is the path of a cloud image, and "" selects the probe guest (the built-in test guest).
	Image string
	// MemoryMiB is the guest's memory; 0 selects a default for the image.
	MemoryMiB int
	// GuestBinary is the path of sauh-guest.
	GuestBinary string
	// Cluster is the user's cluster; nil selects the lab.
	Cluster *testbed.Cluster
	// Name is the lab's name. With Keep, the lab is left running.
	Name string
	Keep bool
	// Preset replaces the plan, unless it is nil.
	Preset  *Preset
	Version model.Version
	// Progress gets a line for each step and trial.
	Progress io.Writer
}

// Preset is a fixed list of experiments in the lab. It always starts afresh.
type Preset struct {
	Name        string
	Experiments []result.Spec
	// Bystander injects the faults under a second guest. The guest of the migration experiments keeps running on
	// another node meanwhile, managed by HA.
	Bystander bool
	// LocalFilesGuest adds a [testbed.LocalFilesGuest] to the node that fails. That guest must be recovered too.
	LocalFilesGuest bool
	// OptionalBaseline makes a failure of the baseline VM, which is migrated with bare QMP commands for comparison, a
	// warning.
	OptionalBaseline bool
	// AfterTrial, unless nil, is called after each trial with the directories of the lab nodes' logs.
	AfterTrial func(run *journal.Run, logDirs []string)
}

// Outcome is what a run has measured.
type Outcome struct {
	Study *result.Study
	// Journal has the events of this run only, not those of earlier runs of a resumed study.
	Journal *journal.Run
	// Err is why the run ended before its last experiment, or why its cleanup failed.
	Err error
}

const (
	// The probe guest needs memory for the 128 MiB that it dirties, and a cloud image for its own system.
	probeMemoryMiB, cloudMemoryMiB = 512, 1024
	minMemoryMiB                   = 256
)

func (o *Options) validate() error {
	switch {
	case o.Runs < 0:
		return model.Invalidf("runs", "use at least 1, not %d", o.Runs)
	case o.MemoryMiB != 0 && o.MemoryMiB < minMemoryMiB:
		return model.Invalidf("memory", "use at least %d MiB, not %d", minMemoryMiB, o.MemoryMiB)
	}
	if err := report.CheckLanguage(o.Language); err != nil {
		return err
	}
	if o.Image != "" {
		if _, _, err := testbed.InspectImage(o.Image); err != nil {
			return model.Invalidf("image", "%v", err)
		}
		o.MemoryMiB = cmp.Or(o.MemoryMiB, cloudMemoryMiB)
	}
	o.MemoryMiB = cmp.Or(o.MemoryMiB, probeMemoryMiB)
	return nil
}

// validatePaths checks the options that Run needs but List does not.
func (o *Options) validatePaths() (err error) {
	if o.Out == "" {
		return model.Invalidf("out", "specify a directory for the results")
	}
	if info, err := os.Stat(o.GuestBinary); err != nil || !info.Mode().IsRegular() {
		return model.Invalidf("guest-binary",
			"%q is not an executable: specify the path of sauh-guest, or omit the flag", o.GuestBinary)
	}
	o.Out, err = filepath.Abs(o.Out)
	return err
}

// experiments returns the site and the selected experiments.
func (o Options) experiments() (site testbed.Site, specs []result.Spec, err error) {
	if site = o.Cluster; o.Cluster == nil {
		if site, err = testbed.NewLab(o.Name, o.Storages, o.Keep); err != nil {
			return nil, nil, err
		}
	}
	if o.Preset != nil {
		return site, o.Preset.Experiments, nil
	}
	specs, err = selectExperiments(plan(site, o), o.Only)
	return site, specs, err
}

// List returns the selected experiments with the trials that o.Out already has, and the estimated time for the rest.
func List(o Options) ([]*result.Experiment, time.Duration, error) {
	site, specs, err := o.experiments()
	if err = cmp.Or(err, o.validate()); err != nil {
		return nil, 0, err
	}
	s := &result.Study{}
	if o.Out != "" && o.Preset == nil { // a preset would clear the directory
		if s, err = openStudy(o); err != nil {
			return nil, 0, err
		}
	}
	all := mergeExperiments(s, site, specs)
	return all, newProgress(o, all).total, nil
}

// Run runs the experiments that have not run yet and saves the results; the caller renders the report. When ctx ends,
// it cleans up and returns what it has. An error means that nothing was started.
func Run(ctx context.Context, o Options) (Outcome, error) {
	site, specs, err := o.experiments()
	if err = cmp.Or(err, o.validate(), o.validatePaths()); err != nil {
		return Outcome{}, err
	}
	if lab, ok := site.(*testbed.Lab); ok {
		if err := testbed.CheckHost(ctx); err != nil {
			return Outcome{}, err
		}
		lock, err := lab.Lock(ctx)
		if err != nil {
			return Outcome{}, err
		}
		defer lock.Close()
	}
	lock, err := lockDirectory(o.Out)
	if err != nil {
		return Outcome{}, err
	}
	defer lock.Close()
	s, err := openStudy(o)
	if err != nil {
		return Outcome{}, err
	}
	todo := mergeExperiments(s, site, specs)
	if o.Cluster != nil {
		var pending []result.Spec
		for _, e := range todo {
			if e.Remaining() > 0 {
				pending = append(pending, e.Spec)
			}
		}
		if err := o.Cluster.Authorize(ctx, s.ID, pending); err != nil {
			return Outcome{}, err
		}
	}
	if err := s.Save(o.Out); err != nil {
		return Outcome{}, err
	}
	return newRunner(o, site, s, todo).run(ctx), nil
}
