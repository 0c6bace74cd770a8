package study

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/study/journal"
	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/study/testbed"
)

// runner is one run, from its start to its end or interruption.
type runner struct {
	Options
	preset          Preset                   // zero without one
	localFilesGuest *testbed.LocalFilesGuest // the current trial's guest with local files, or nil
	site            testbed.Site
	study           *result.Study
	progress        *progress
	recorder        *testbed.Recorder
	earlierSeconds  float64 // the study's running time before this run

	testbed *testbed.Testbed // nil while the site (the lab or the user's cluster) is not started
	// experiment and trial are the current ones; trial is nil between trials.
	experiment       *result.Experiment
	trial            *result.Trial
	polls, quorate   int // the recorder's quorum polls that have already been credited to experiments
	baselineDisabled bool

	// perform runs an experiment's remaining trials, and reset restores the site after a failure.
	perform, reset func(context.Context) error
}

func newRunner(o Options, site testbed.Site, s *result.Study, todo []*result.Experiment) *runner {
	r := &runner{Options: o, site: site, study: s, progress: newProgress(o, todo), earlierSeconds: s.Seconds}
	r.recorder = testbed.NewRecorder(journal.DescribeHost(o.Version), r.progress.detailf)
	r.perform, r.reset = r.performOnTestbed, r.resetTestbed
	if o.Preset != nil {
		r.preset = *o.Preset
	}
	return r
}

// fatalError is an error after which no other experiment could run either.
type fatalError struct{ error }

func (e fatalError) Unwrap() error { return e.error }

func (r *runner) run(ctx context.Context) (out Outcome) {
	// The cleanup is deferred so that nothing is left running after a panic.
	defer func() {
		out.Err = errors.Join(out.Err, r.closeTestbed(ctx))
		if out.Err != nil {
			r.fail("run the experiments", out.Err)
		}
		out.Study, out.Journal = r.study, r.recorder.Finish()
		host := &r.study.Environment.Host
		out.Journal.Host.QEMU, out.Journal.Host.Accel = host.QEMU, host.Accel
		if r.experiment != nil {
			host.LoadEnd = out.Journal.Host.LoadEnd
		}
		out.Err = errors.Join(out.Err, r.save())
	}()
	pending := slices.ContainsFunc(r.progress.todo, func(e *result.Experiment) bool { return e.Remaining() > 0 })
	started := slices.ContainsFunc(r.study.Experiments, func(e *result.Experiment) bool { return len(e.Trials) > 0 })
	switch {
	case started && pending:
		r.study.Resumed++
		r.progress.printf("resuming the study in %s", r.Out)
	case started:
		r.progress.printf("the study in %s has no experiment left to run; choose another --out to start a new one",
			r.Out)
		if r.Cluster != nil { // a run that was killed may have left its guest
			out.Err = r.openTestbed(ctx)
		}
	}
	for _, e := range r.progress.todo {
		if out.Err == nil && (e.Remaining() > 0 || e.Skipped != "") {
			out.Err = r.runExperiment(ctx, e)
		}
	}
	return out
}

// runExperiment records failed trials and continues after them. An error ends the run.
func (r *runner) runExperiment(ctx context.Context, e *result.Experiment) error {
	r.experiment = e
	r.progress.announce(e)
	span := journal.Span{From: r.recorder.Elapsed(), Kind: "step", Label: e.Name}
	defer func() {
		span.To = r.recorder.Elapsed()
		r.recorder.AddSpan("steps", span)
	}()
	for e.Remaining() > 0 {
		r.trial = nil
		err := r.perform(ctx)
		switch {
		case ctx.Err() != nil:
			return errInterrupted
		case errors.As(err, &fatalError{}) || errors.Is(err, testbed.ErrAborted):
			return err
		case err == nil:
			return nil
		}
		r.fail(e.Name, err)
		t := cmp.Or(r.trial, &result.Trial{Begin: time.Now()})
		t.Error = err.Error()
		if e.Remaining() == 0 { // it failed while cleaning up after its last trial
			t.Values, e.Trials = e.Trials[len(e.Trials)-1].Values, e.Trials[:len(e.Trials)-1]
		}
		if err := cmp.Or(r.record(t), r.reset(ctx)); ctx.Err() != nil {
			return errInterrupted
		} else if err != nil {
			return err
		}
	}
	return nil
}

var errInterrupted = errors.New("interrupted")

func (r *runner) fail(step string, err error) {
	r.recorder.Edit(func(run *journal.Run) {
		run.Failures = append(run.Failures, journal.Failure{At: r.recorder.Elapsed(), Step: step, Reason: err.Error()})
	})
}

// repeat runs and records the current experiment's remaining trials, until one fails.
func (r *runner) repeat(ctx context.Context, trial func(*result.Trial) error) error {
	for r.experiment.Remaining() > 0 {
		r.trial = &result.Trial{Begin: time.Now().Truncate(time.Millisecond)}
		if err := cmp.Or(trial(r.trial), ctx.Err()); err != nil {
			return err
		}
		if err := r.record(r.trial); err != nil {
			return err
		}
		r.trial = nil
	}
	return nil
}

// trialNumber returns the number of the current trial, starting at 1.
func (r *runner) trialNumber() int { return len(r.experiment.Trials) + 1 }

func (r *runner) isLastTrial() bool { return r.experiment.Remaining() == 1 }

func (r *runner) record(t *result.Trial) error {
	e := r.experiment
	e.Trials = append(e.Trials, *t)
	r.progress.trial(e)
	if r.preset.AfterTrial != nil && r.testbed != nil {
		r.recorder.Edit(func(run *journal.Run) { r.preset.AfterTrial(run, r.testbed.LogDirs()) })
	}
	if err := r.save(); err != nil {
		return fatalError{err}
	}
	return nil
}

// save credits the quorum polls since the previous call to the current experiment, and saves the study.
func (r *runner) save() error {
	if e := r.experiment; e != nil {
		polls, quorate := r.recorder.Polls()
		e.Polls, e.Quorate = e.Polls+polls-r.polls, e.Quorate+quorate-r.quorate
		r.polls, r.quorate = polls, quorate
		r.study.Seconds = result.Round(r.earlierSeconds + r.recorder.Elapsed().Seconds())
	}
	return r.study.Save(r.Out)
}

func (r *runner) openTestbed(ctx context.Context) (err error) {
	r.testbed, err = testbed.Open(ctx, testbed.Config{
		Site: r.site, StudyID: r.study.ID, GuestBinary: r.GuestBinary, Image: r.Image, Out: r.Out,
		Recorder: r.recorder, Logf: r.progress.detailf,
	})
	env := r.study.Environment
	if err == nil {
		err = r.testbed.Describe(ctx, &env)
	}
	if err != nil {
		return fatalError{err}
	}
	now := journal.DescribeHost(r.Version)
	env.Host.Sauh, env.Host.Commit = now.Sauh, now.Commit
	r.study.Environment = env.WithHistory(r.study.Environment)
	return nil
}

func (r *runner) closeTestbed(ctx context.Context) error {
	tb := r.testbed
	if r.testbed = nil; tb == nil {
		return nil
	}
	r.progress.printf("cleaning up")
	return tb.Close(ctx)
}

// resetTestbed restores the site after a failed trial. If that fails in the lab, it closes the lab, and the next trial
// starts a new one. On the user's cluster, it returns the error.
func (r *runner) resetTestbed(ctx context.Context) error {
	err := r.testbed.Reset(ctx)
	if err == nil || r.Cluster != nil || ctx.Err() != nil {
		return err
	}
	r.recorder.Warn("repair the lab", err)
	return r.closeTestbed(ctx)
}

func (r *runner) performOnTestbed(ctx context.Context) error {
	if r.testbed == nil {
		if err := r.openTestbed(ctx); err != nil {
			return err
		}
	}
	e := r.experiment
	if !e.Baseline || e.Container {
		r.recorder.Warn(baselineStep, r.testbed.RemoveBaselineVM(ctx))
	}
	procedures := map[result.Kind]func(context.Context) error{
		result.Quorum: r.quorum, result.Migration: r.migration, result.Stress: r.migration, result.Drain: r.drain,
		result.Recovery: r.recovery, result.Availability: r.availability, result.IO: r.io, result.KSM: r.ksm,
		result.Start: r.start, result.Overhead: r.overhead,
	}
	return procedures[e.Kind](ctx)
}

// guest returns the guest for the current experiment, and sets the fence method that it needs.
func (r *runner) guest(ctx context.Context) (*testbed.Guest, error) {
	e := r.experiment
	spec := testbed.GuestSpec{Storage: e.Storage, MemoryMiB: r.MemoryMiB, Container: e.Container}
	spec.Integrity = e.Load == result.ParallelWrites
	if r.preset.Bystander && e.InjectsFaults() {
		spec.Slot, spec.SlowEcho = 1, true
	} else if r.preset.Bystander && spec.Integrity {
		// slot 2 is the baseline VM's; a separate guest ID is needed because the journal groups write verification
		// results by guest
		spec.Slot = 3
	}
	g, err := r.testbed.Guest(ctx, spec, e.Baseline && !e.Container)
	if err != nil {
		return nil, err
	}
	r.testbed.DescribeStorages(&r.study.Environment)
	if e.Fencing != "" {
		return g, r.testbed.SetFencing(ctx, e.Fencing)
	}
	if r.preset.Bystander && spec.Slot == 0 {
		return g, r.testbed.EnableHA(ctx, g)
	}
	return g, nil
}

// checkLedger reads back the guest's acknowledged writes (its ledger), and records how many are lost or wrong. A loss
// is an error, except after a failover from a scheduled replica.
func (r *runner) checkLedger(ctx context.Context, g *testbed.Guest, t *result.Trial) error {
	l, err := r.testbed.CheckLedger(ctx, g, fmt.Sprintf("%s %d", r.experiment.Name, r.trialNumber()))
	if err != nil {
		return err
	}
	for name, n := range map[string]int{
		result.Acknowledged: l.Acknowledged, result.Lost: l.Lost, result.Wrong: l.Wrong,
	} {
		t.Set(name, t.Values[name]+float64(n))
	}
	_, recovered := t.Values[result.RecoveryS]
	if recovered {
		t.Set(result.LostS, t.Values[result.LostS]+l.LostSpan.Seconds())
	}
	if l.Wrong > 0 || l.Lost > 0 && !(recovered && g.Storage().Scheduled()) {
		return fmt.Errorf("%s lost %d acknowledged writes, and %d are wrong", g.Name(), l.Lost, l.Wrong)
	}
	return nil
}
