package migrate

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func TestResolveDecisions(t *testing.T) {
	src := Facts{Role: RoleSource, WasRunning: true, Grace: time.Second}
	// EpochCurrent means that the target has not been fenced since the migration began.
	tgt := Facts{Role: RoleTarget, WasRunning: true, EpochCurrent: true}
	for _, c := range []struct {
		name string
		f    func() Facts
		want Step
	}{
		{
			"source, agent restarted while copying", with(src, func(f *Facts) {
				f.Intent, f.Owner, f.QEMU, f.Migration = true, true, "running", "active"
			}), StepAbort,
		},
		{
			"source, completed, target may still come", with(src, func(f *Facts) {
				f.Intent, f.Owner, f.QEMU, f.Migration = true, true, "postmigrate", "completed"
			}), StepWait,
		},
		{"source, completed, target did not come", with(src, func(f *Facts) {
			f.Intent, f.Owner, f.QEMU, f.Migration, f.Waited = true, true, "postmigrate", "completed", time.Second
		}), StepAbort},
		{"source, node was off", with(src, func(f *Facts) { f.Intent, f.Owner = true, true }), StepAbort},
		{
			"source, aborted, still copying", with(src, func(f *Facts) {
				f.Owner, f.MemoryCurrent, f.QEMU, f.Migration = true, true, "running", "active"
			}), StepCancel,
		},
		{
			"source, aborted, sending the rest", with(src, func(f *Facts) {
				f.Owner, f.MemoryCurrent, f.QEMU, f.Migration = true, true, "finish-migrate", "device"
			}), StepCancel,
		},
		{
			"source, aborted, cancelling", with(src, func(f *Facts) {
				f.Owner, f.MemoryCurrent, f.QEMU, f.Migration = true, true, "running", "cancelling"
			}), StepWait,
		},
		{
			"source, aborted, cancelled", with(src, func(f *Facts) {
				f.Owner, f.MemoryCurrent, f.QEMU, f.Migration = true, true, "running", "cancelled"
			}), StepNothing,
		},
		{
			"source, aborted, paused", with(src, func(f *Facts) {
				f.Owner, f.MemoryCurrent, f.QEMU, f.Migration = true, true, "postmigrate", "completed"
			}), StepResume,
		},
		{"source, aborted, was paused before", with(src, func(f *Facts) {
			f.Owner, f.MemoryCurrent, f.QEMU, f.Migration, f.WasRunning = true, true, "postmigrate", "completed", false
		}), StepNothing},
		{
			"source, configuration left and returned", with(src, func(f *Facts) {
				f.Owner, f.QEMU, f.Migration = true, "postmigrate", "completed"
			}), StepDestroy,
		},
		{"source, refused too often", with(src, func(f *Facts) {
			f.Owner, f.MemoryCurrent, f.QEMU, f.Migration, f.ResumeFailures = true, true, "postmigrate",
				"completed", maxResumeFailures
		}), StepDestroy},
		{"source, moved", with(src, func(f *Facts) { f.QEMU, f.Migration = "postmigrate", "completed" }), StepDestroy},
		{"source, moved and gone", with(src, func(*Facts) {}), StepNothing},
		{"source, post-copy, target may still come", with(src, func(f *Facts) {
			f.Intent, f.Owner, f.QEMU, f.Migration = true, true, "finish-migrate", "postcopy-active"
		}), StepWait},
		{"source, aborted after the switch", with(src, func(f *Facts) {
			f.Owner, f.MemoryCurrent, f.QEMU, f.Migration = true, true, "finish-migrate", "postcopy-paused"
		}), StepDestroy},
		{
			"source, serving pages", with(src, func(f *Facts) {
				f.QEMU, f.Migration = "finish-migrate", "postcopy-active"
			}), StepNothing,
		},
		{"source, completed, unconfirmed", with(src, func(f *Facts) {
			f.Intent, f.Owner, f.NeedsConfirmation, f.QEMU, f.Migration = true, true, true, "postmigrate", "completed"
		}), StepAbort},
		{
			"target, arrived, unconfirmed", with(tgt, func(f *Facts) {
				f.Intent, f.NeedsConfirmation, f.QEMU, f.Migration = true, true, "paused", "completed"
			}), StepWait,
		},
		{"target, arrived, never confirmed", with(tgt, func(f *Facts) {
			f.Intent, f.NeedsConfirmation, f.GiveUp, f.QEMU, f.Migration = true, true, true, "paused", "completed"
		}), StepAbort},
		{"target, post-copy", with(tgt, func(f *Facts) {
			f.Intent, f.NeedsConfirmation, f.QEMU, f.Migration = true, true, "paused", "postcopy-active"
		}), StepCommit},
		{
			"target, post-copy, owner, not continued", with(tgt, func(f *Facts) {
				f.Owner, f.MemoryCurrent, f.QEMU, f.Migration = true, true, "paused", "postcopy-paused"
			}), StepResume,
		},
		{
			"target, fetching", with(tgt, func(f *Facts) {
				f.Owner, f.MemoryCurrent, f.QEMU, f.Migration = true, true, "running", "postcopy-active"
			}), StepNothing,
		},
		{
			"target, post-copy and aborted", with(tgt, func(f *Facts) {
				f.QEMU, f.Migration = "paused", "postcopy-active"
			}), StepDestroy,
		},
		{
			"target, arriving", with(tgt, func(f *Facts) {
				f.Intent, f.QEMU, f.Migration = true, "inmigrate", "active"
			}), StepWait,
		},
		{
			"target, arriving, given up", with(tgt, func(f *Facts) {
				f.Intent, f.QEMU, f.Migration, f.GiveUp = true, "inmigrate", "active", true
			}), StepAbort,
		},
		{
			"target, copy failed", with(tgt, func(f *Facts) {
				f.Intent, f.QEMU, f.Migration = true, "inmigrate", "failed"
			}), StepAbort,
		},
		{
			"target, arrived", with(tgt, func(f *Facts) {
				f.Intent, f.QEMU, f.Migration = true, "paused", "completed"
			}), StepCommit,
		},
		{
			"target, arrived, source gone", with(tgt, func(f *Facts) {
				f.Intent, f.QEMU, f.Migration, f.GiveUp = true, "paused", "completed", true
			}), StepCommit,
		},
		{
			"target, arrived, fenced meanwhile", with(tgt, func(f *Facts) {
				f.Intent, f.QEMU, f.Migration, f.EpochCurrent = true, "paused", "completed", false
			}), StepAbort,
		},
		{"target, process died", with(tgt, func(f *Facts) { f.Intent = true }), StepAbort},
		{"target, aborted", with(tgt, func(f *Facts) { f.QEMU, f.Migration = "paused", "completed" }), StepDestroy},
		{
			"target, owner, not continued", with(tgt, func(f *Facts) {
				f.Owner, f.MemoryCurrent, f.QEMU, f.Migration = true, true, "paused", "completed"
			}), StepResume,
		},
		{
			"target, owner by other means", with(tgt, func(f *Facts) {
				f.Owner, f.QEMU, f.Migration = true, "paused", "completed"
			}), StepDestroy,
		},
		{
			"target, owner, never arrived", with(tgt, func(f *Facts) {
				f.Owner, f.QEMU, f.Migration = true, "inmigrate", "setup"
			}), StepDestroy,
		},
		{
			"target, owner, running", with(tgt, func(f *Facts) {
				f.Owner, f.MemoryCurrent, f.QEMU, f.Migration = true, true, "running", "completed"
			}), StepNothing,
		},
		{
			"target, owner, process died", with(tgt, func(f *Facts) {
				f.Owner, f.MemoryCurrent = true, true
			}), StepNothing,
		},
		{
			"source, unresponsive", with(src, func(f *Facts) {
				f.Intent, f.Owner, f.Unresponsive = true, true, true
			}), StepAbort,
		},
		{
			"source, unresponsive, aborted", with(src, func(f *Facts) {
				f.Owner, f.MemoryCurrent, f.Unresponsive = true, true, true
			}), StepYank,
		},
		{"source, unresponsive, moved", with(src, func(f *Facts) { f.Unresponsive = true }), StepDestroy},
		{
			"source, unresponsive, may be serving pages", with(src, func(f *Facts) {
				f.Unresponsive, f.NeedsConfirmation = true, true
			}), StepWait,
		},
		{
			"target, unresponsive, arriving", with(tgt, func(f *Facts) {
				f.Intent, f.Unresponsive = true, true
			}), StepWait,
		},
		{
			"target, unresponsive, given up", with(tgt, func(f *Facts) {
				f.Intent, f.Unresponsive, f.GiveUp = true, true, true
			}), StepAbort,
		},
		{"target, unresponsive, aborted", with(tgt, func(f *Facts) { f.Unresponsive = true }), StepDestroy},
		{
			"target, unresponsive, owner", with(tgt, func(f *Facts) {
				f.Owner, f.MemoryCurrent, f.Unresponsive = true, true, true
			}), StepWait,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			got := Resolve(c.f())
			if diff := cmp.Diff(c.want, got.Step); diff != "" {
				t.Errorf("-want +got:\n%s%s", diff, got.Reason)
			}
			if got.Reason == "" {
				t.Error("no reason")
			}
		})
	}
}

func with(f Facts, change func(*Facts)) func() Facts {
	return func() Facts {
		change(&f)
		return f
	}
}

// For all facts: Resolve resumes a guest only on its owner, without a migration record and with proof that the memory
// is current. It terminates a running guest only if another node owns it.
func TestResolveNeverResumesWithoutProof(t *testing.T) {
	bools := []bool{false, true}
	states := []string{"", "running", "paused", "inmigrate", "finish-migrate", "postmigrate", "io-error"}
	migrations := []string{
		"", "setup", "active", "device", "completed", "failed", "cancelling", "cancelled", "postcopy-active",
		"postcopy-paused",
	}
	n := 0
	for _, role := range []Role{RoleSource, RoleTarget} {
		for bits := range 1 << 8 {
			for _, q := range states {
				for _, m := range migrations {
					bit := func(i int) bool { return bools[bits>>i&1] }
					f := Facts{
						Role: role, QEMU: q, Migration: m,
						Intent: bit(0), Owner: bit(1), MemoryCurrent: bit(2), EpochCurrent: bit(3), GiveUp: bit(4),
						WasRunning:        bit(5),
						NeedsConfirmation: bit(6), Unresponsive: bit(7),
					}
					d := Resolve(f)
					n++
					mayResume := f.Owner && !f.Intent && (f.MemoryCurrent || role == RoleSource && q != "postmigrate" &&
						!(f.NeedsConfirmation && m == "failed"))
					if d.Step == StepResume && !mayResume {
						t.Errorf("%+v: resume", f)
					}
					split := strings.HasPrefix(m, "postcopy-")
					if d.Step == StepResume && role == RoleSource && split {
						t.Errorf("%+v: resumes a source after the switch", f)
					}
					if d.Step == StepCommit &&
						!(f.Intent && f.EpochCurrent && (m == "completed" && !f.NeedsConfirmation || split) &&
							q != "") {
						t.Errorf("%+v: commit", f)
					}
					if d.Step == StepDestroy && q == "running" && f.Owner {
						t.Errorf("%+v: destroys a running guest of this node", f)
					}
					if (d.Step == StepCancel || d.Step == StepYank) && (f.Intent || !f.Owner) {
						t.Errorf("%+v: yanks the connections before the guest is known to stay", f)
					}
				}
			}
		}
	}
	t.Logf("%d combinations", n)
}
