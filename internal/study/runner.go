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
	preset   Preset            // zero without one
	everyday *testbed.Everyday // of the current trial, or nil
	site     testbed.Site
	study    *result.Study
	progress *progress
	recorder *testbed.Recorder
	before   float64 // the study's seconds before this run

	bed *testbed.Bed // nil while the site is not started
	// experiment and trial are the current ones; trial is nil between trials.
	experiment     *result.Experiment
	trial          *result.Trial
	polls, quorate int // of the recorder, as far as they are credited to experiments
	noBaseline     bool

	// perform runs an experiment's remaining trials, and reset restores the site after a failure.
	perform, reset func(context.Context) error
}

func newRunner(o Options, site testbed.Site, s *result.Study, todo []*result.Experiment) *runner {
	r := &runner{Options: o, site: site, study: s, progress: newProgress(o, todo), before: s.Seconds}
	r.recorder = testbed.NewRecorder(journal.DescribeHost(o.Version), r.progress.detailf)
	r.perform, r.reset = r.performOnBed, r.resetBed
	if o.Preset != nil {
		r.preset = *o.Preset
	}
	return r
}

// fatal is an error after which no other experiment could run either.
type fatal struct{ error }

func (e fatal) Unwrap() error { return e.error }

func (r *runner) run(ctx context.Context) (out Outcome) {
	// Also after a panic, nothing may be left running.
	defer func() {
		out.Stopped = errors.Join(out.Stopped, r.closeBed(ctx))
		if out.Stopped != nil {
			r.fail("run the experiments", out.Stopped)
		}
		out.Study, out.Journal = r.study, r.recorder.Finish()
		host := &r.study.Environment.Host
		out.Journal.Host.QEMU, out.Journal.Host.Accel = host.QEMU, host.Accel
		if r.experiment != nil {
			host.LoadEnd = out.Journal.Host.LoadEnd
		}
		out.Stopped = errors.Join(out.Stopped, r.save())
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
			out.Stopped = r.openBed(ctx)
		}
	}
	for _, e := range r.progress.todo {
		if out.Stopped == nil && (e.Remaining() > 0 || e.Skipped != "") {
			out.Stopped = r.runExperiment(ctx, e)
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
		case errors.As(err, &fatal{}) || errors.Is(err, testbed.ErrAborted):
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

// number counts the current trial from 1.
func (r *runner) number() int { return len(r.experiment.Trials) + 1 }

func (r *runner) lastTrial() bool { return r.experiment.Remaining() == 1 }

func (r *runner) record(t *result.Trial) error {
	e := r.experiment
	e.Trials = append(e.Trials, *t)
	r.progress.trial(e)
	if r.preset.AfterTrial != nil && r.bed != nil {
		r.recorder.Edit(func(run *journal.Run) { r.preset.AfterTrial(run, r.bed.LogDirs()) })
	}
	if err := r.save(); err != nil {
		return fatal{err}
	}
	return nil
}

// save credits the quorum polls since the previous call to the current experiment, and saves the study.
func (r *runner) save() error {
	if e := r.experiment; e != nil {
		polls, quorate := r.recorder.Polls()
		e.Polls, e.Quorate = e.Polls+polls-r.polls, e.Quorate+quorate-r.quorate
		r.polls, r.quorate = polls, quorate
		r.study.Seconds = result.Round(r.before + r.recorder.Elapsed().Seconds())
	}
	return r.study.Save(r.Out)
}

func (r *runner) openBed(ctx context.Context) (err error) {
	r.bed, err = testbed.Open(ctx, testbed.Config{
		Site: r.site, StudyID: r.study.ID, GuestBinary: r.GuestBinary, Image: r.Image, Out: r.Out,
		Recorder: r.recorder, Logf: r.progress.detailf,
	})
	env := r.study.Environment
	if err == nil {
		err = r.bed.Describe(ctx, &env)
	}
	if err != nil {
		return fatal{err}
	}
	now := journal.DescribeHost(r.Version)
	env.Host.Sauh, env.Host.Commit = now.Sauh, now.Commit
	r.study.Environment = env.Continuing(r.study.Environment)
	return nil
}

func (r *runner) closeBed(ctx context.Context) error {
	bed := r.bed
	if r.bed = nil; bed == nil {
		return nil
	}
	r.progress.printf("cleaning up")
	return bed.Close(ctx)
}

// resetBed starts a new lab if the old one does not recover. The user's cluster must recover.
func (r *runner) resetBed(ctx context.Context) error {
	err := r.bed.Reset(ctx)
	if err == nil || r.Cluster != nil || ctx.Err() != nil {
		return err
	}
	r.recorder.Warn("repair the lab", err)
	return r.closeBed(ctx)
}

func (r *runner) performOnBed(ctx context.Context) error {
	if r.bed == nil {
		if err := r.openBed(ctx); err != nil {
			return err
		}
	}
	e := r.experiment
	if !e.Baseline || e.Container {
		r.recorder.Warn(baselineStep, r.bed.RemoveTwin(ctx))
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
	spec.Integrity = e.Load == result.Scattered
	if r.preset.Bystander && e.InjectsFaults() {
		spec.Slot, spec.SlowEcho = 1, true
	} else if r.preset.Bystander && spec.Integrity {
		spec.Slot = 3 // after the twin's: the journal identifies ledgers by their guest
	}
	g, err := r.bed.Guest(ctx, spec, e.Baseline && !e.Container)
	if err != nil {
		return nil, err
	}
	r.bed.DescribeStorages(&r.study.Environment)
	if e.Fencing != "" {
		return g, r.bed.SetFencing(ctx, e.Fencing)
	}
	if r.preset.Bystander && spec.Slot == 0 {
		return g, r.bed.EnableHA(ctx, g)
	}
	return g, nil
}

// checkLedger records what became of the guest's acknowledged writes. Only a failover from a scheduled replica may
// lose some.
func (r *runner) checkLedger(ctx context.Context, g *testbed.Guest, t *result.Trial) error {
	l, err := r.bed.CheckLedger(ctx, g, fmt.Sprintf("%s %d", r.experiment.Name, r.number()))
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
