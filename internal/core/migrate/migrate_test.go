package migrate

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
)

// stepper is the Step function of either state machine.
type stepper func(now time.Duration, ev Event) (phase Phase, actions []Action)

func sourceStepper(c Config) stepper {
	s := Source{Config: c}
	return func(now time.Duration, ev Event) (Phase, []Action) {
		var actions []Action
		s, actions = s.Step(now, ev)
		return s.Phase, actions
	}
}

func targetStepper() stepper {
	t := Target{Limit: time.Minute}
	return func(now time.Duration, ev Event) (Phase, []Action) {
		var actions []Action
		t, actions = t.Step(now, ev)
		return t.Phase, actions
	}
}

// line formats the result of a step without its reports, as in "precopy: SetDowntime{Downtime:200ms}".
func line(p Phase, actions []Action) string {
	words := []string{string(p) + ":"}
	for _, a := range actions {
		if _, ok := a.(Report); !ok {
			words = append(words, strings.TrimPrefix(fmt.Sprintf("%+v", named{a}), "migrate."))
		}
	}
	return strings.Join(words, " ")
}

type named struct{ a Action }

func (n named) String() string {
	if f, ok := n.a.(Finish); ok {
		return fmt.Sprintf("Finish(%v)", f.OK)
	}
	return strings.TrimSuffix(strings.TrimPrefix(fmt.Sprintf("%T%+v", n.a, n.a), "migrate."), "{}")
}

// exchange is one line of a dialogue: a time, an event and the expected result.
type exchange struct {
	at   time.Duration
	ev   Event
	want string
}

func runDialogue(t *testing.T, step stepper, dialogue []exchange) {
	t.Helper()
	for i, l := range dialogue {
		if got := line(step(l.at, l.ev)); got != l.want {
			t.Errorf("line %d, %T%+v:\n got %s\nwant %s", i, l.ev, l.ev, got, l.want)
		}
	}
}

// toPrecopy is the start of every migration.
func toPrecopy() []exchange {
	return []exchange{
		{0, Begin{}, "check: Check"},
		{0, Done{}, "intent: WriteIntent"},
		{0, Done{}, "prepare: Prepare"},
		{0, Done{}, "setup: Transfer"},
		{0, Done{}, "precopy:"},
	}
}

const ms = time.Millisecond

func TestSourceStateMachine(t *testing.T) {
	for name, d := range map[string][]exchange{
		"a guest migrates": {
			{1 * ms, Progress{Round: 1, Sent: 10, Remaining: 1 << 20}, "precopy:"},
			{2 * ms, Stopped{}, "switchover:"},
			{3 * ms, Migration{Status: "device"}, "switchover:"},
			{4 * ms, Migration{Status: "completed"}, "ownership:"},
			{5 * ms, Decided{Theirs}, "cleanup: Remove"},
			{6 * ms, Done{}, "done: Finish(true)"},
			{7 * ms, Tick{}, "done:"},
		},
		"the store is faster than QEMU": {
			{2 * ms, Stopped{}, "switchover:"},
			{3 * ms, Decided{Theirs}, "cleanup: Remove"},
			{4 * ms, Migration{Status: "completed"}, "cleanup:"},
			{5 * ms, Failed{Reason: "tap is busy"}, "done: Finish(true)"},
		},
		"a cancellation aborts before migrate_cancel": {
			{1 * ms, Cancel{}, "settle: SlowCopy Reconcile"},
			{2 * ms, Migration{Status: "completed"}, "settle:"},
			{3 * ms, Cancel{}, "settle:"},
			{4 * ms, Reconciled{Verdict: VerdictHere}, "done: Finish(false)"},
		},
		"the commit wins against a cancellation": {
			{1 * ms, Stopped{}, "switchover:"},
			{1 * ms, Cancel{}, "settle: Reconcile"},
			{4 * ms, Reconciled{Verdict: VerdictMoved}, "done: Finish(true)"},
		},
		"it is too late to cancel once the memory is sent": {
			{1 * ms, Migration{Status: "completed"}, "ownership:"},
			{2 * ms, Cancel{}, "ownership:"},
			{3 * ms, Decided{Theirs}, "cleanup: Remove"},
		},
		"QEMU fails": {
			{1 * ms, Migration{Status: "failed", Reason: "broken pipe"}, "settle: SlowCopy Reconcile"},
			{2 * ms, Reconciled{Verdict: VerdictHere}, "done: Finish(false)"},
		},
		"QEMU dies while copying": {
			{1 * ms, Exited{}, "settle: SlowCopy Reconcile"},
			{2 * ms, Reconciled{Verdict: VerdictStopped}, "done: Finish(false)"},
		},
		"QEMU dies after copying": {
			{1 * ms, Migration{Status: "completed"}, "ownership:"},
			{2 * ms, Exited{}, "ownership:"},
			{3 * ms, Decided{Theirs}, "cleanup: Remove"},
		},
		"the target gives up": {
			{1 * ms, Migration{Status: "completed"}, "ownership:"},
			{2 * ms, Decided{Mine}, "settle: Reconcile"},
			{3 * ms, Reconciled{Verdict: VerdictHere}, "done: Finish(false)"},
		},
		"the target never commits": {
			{1 * time.Second, Migration{Status: "completed"}, "ownership:"},
			{5 * time.Second, Tick{}, "ownership:"},
			{6 * time.Second, Tick{}, "settle: Reconcile"},
		},
		"the transfer of the last bytes hangs": {
			{1 * time.Second, Stopped{}, "switchover:"},
			{5 * time.Second, Tick{}, "switchover:"},
			{6 * time.Second, Tick{}, "settle: Reconcile"},
		},
		"the copy stalls": {
			{5 * time.Second, Progress{Round: 1, Sent: 10}, "precopy:"},
			{94 * time.Second, Progress{Round: 1, Sent: 10}, "precopy:"},
			{94 * time.Second, Tick{}, "precopy:"},
			{95 * time.Second, Tick{}, "settle: SlowCopy Reconcile"},
		},
		"the quorum is lost while copying": {
			{1 * ms, NoQuorum{}, "settle: SlowCopy Reconcile"},
		},
		"the quorum is lost at the end": {
			{1 * ms, Stopped{}, "switchover:"},
			{2 * ms, NoQuorum{}, "switchover:"},
			{3 * ms, Migration{Status: "completed"}, "ownership:"},
			{4 * ms, NoQuorum{}, "ownership:"},
		},
		"the target node is fenced": {
			{1 * ms, Failed{Reason: "node n2 was fenced"}, "settle: SlowCopy Reconcile"},
		},
		"a guest that needs a longer pause gets it": {
			{1000 * ms, Progress{Round: 1, Sent: 1, Copied: 100, Remaining: 900}, "precopy:"},
			{2000 * ms, Progress{Round: 2, Sent: 2, Copied: 200, Remaining: 100}, "precopy:"},
			{
				2300 * ms,
				Progress{Round: 3, Sent: 3, Copied: 300, Remaining: 100},
				"precopy: SetDowntime{Downtime:400ms}",
			},
			{2600 * ms, Progress{Round: 4, Sent: 4, Copied: 400, Remaining: 100}, "precopy:"},
		},
		"a throttled guest is throttled further before its pause grows": {
			{1000 * ms, Progress{Round: 1, Sent: 1, Copied: 100, Remaining: 900}, "precopy:"},
			{2000 * ms, Progress{Round: 2, Sent: 2, Copied: 200, Remaining: 100}, "precopy:"},
			{3000 * ms, Progress{Round: 3, Sent: 3, Copied: 300, Remaining: 100}, "precopy: SetThrottle{Percent:20}"},
			{3300 * ms, Progress{Round: 4, Sent: 4, Copied: 400, Remaining: 100}, "precopy:"},
			{3600 * ms, Progress{Round: 5, Sent: 5, Copied: 500, Remaining: 100}, "precopy:"},
			{3900 * ms, Progress{Round: 6, Sent: 6, Copied: 600, Remaining: 100}, "precopy: SetThrottle{Percent:40}"},
		},
		"fluctuating remaining memory does not stop the throttling": {
			{1000 * ms, Progress{Round: 1, Sent: 1, Copied: 100, Remaining: 900}, "precopy:"},
			{2000 * ms, Progress{Round: 2, Sent: 2, Copied: 200, Remaining: 100}, "precopy:"},
			{3000 * ms, Progress{Round: 3, Sent: 3, Copied: 300, Remaining: 100}, "precopy: SetThrottle{Percent:20}"},
			{3200 * ms, Progress{Round: 4, Sent: 4, Copied: 400, Remaining: 150}, "precopy:"},
			{3500 * ms, Progress{Round: 5, Sent: 5, Copied: 550, Remaining: 100}, "precopy:"},
			{3700 * ms, Progress{Round: 6, Sent: 6, Copied: 650, Remaining: 150}, "precopy:"},
			{4000 * ms, Progress{Round: 7, Sent: 7, Copied: 800, Remaining: 100}, "precopy:"},
			{4200 * ms, Progress{Round: 8, Sent: 8, Copied: 900, Remaining: 150}, "precopy: SetThrottle{Percent:40}"},
		},
		"a guest that writes too fast is throttled, and then stays on the source": slowedDown(),
		"the first round has no time limit": {
			{1 * time.Second, Progress{Round: 1, Sent: 1, Remaining: 9000}, "precopy:"},
			{3599 * time.Second, Progress{Round: 1, Sent: 8999, Remaining: 1}, "precopy:"},
			{3600 * time.Second, Tick{}, "precopy:"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			runDialogue(t, sourceStepper(Defaults()), append(toPrecopy(), d...))
		})
	}
}

// slowedDown is the dialogue of a guest that dirties 100 per second, as much as is copied.
func slowedDown() []exchange {
	d := []exchange{{0, Progress{Round: 1, Sent: 1, Copied: 100, Remaining: 100}, "precopy:"}}
	want := map[int]string{
		3: " SetThrottle{Percent:20}", 6: " SetThrottle{Percent:40}", 9: " SetThrottle{Percent:60}",
		12: " SetThrottle{Percent:80}", 15: " SetThrottle{Percent:95} SetDowntime{Downtime:500ms}",
	}
	for n := 2; n < 21; n++ {
		p := Progress{Round: n, Sent: int64(n), Copied: int64(100 * n), Remaining: 100}
		d = append(d, exchange{time.Duration(n) * time.Second, p, "precopy:" + want[n]})
	}
	last := Progress{Round: 21, Sent: 21, Copied: 2100, Remaining: 100}
	return append(d, exchange{21 * time.Second, last, "settle: SlowCopy Reconcile"})
}

func TestSourceAbortsBeforeCopying(t *testing.T) {
	for name, d := range map[string][]exchange{
		"a failed check changes nothing": {
			{0, Begin{}, "check: Check"}, {0, Failed{Reason: "no memory"}, "done: Finish(false)"},
		},
		"a cancelled check changes nothing": {{0, Begin{}, "check: Check"}, {0, Cancel{}, "done: Finish(false)"}},
		"a refused intent changes nothing": {
			{0, Begin{}, "check: Check"},
			{0, Done{}, "intent: WriteIntent"},
			{0, Failed{Reason: "busy"}, "done: Finish(false)"},
		},
		"an uncertain intent is resolved": {
			{0, Begin{}, "check: Check"},
			{0, Done{}, "intent: WriteIntent"},
			{0, Failed{Reason: "no quorum", Uncertain: true}, "settle: Reconcile"},
		},
		"a target that cannot prepare": {
			{0, Begin{}, "check: Check"},
			{0, Done{}, "intent: WriteIntent"},
			{0, Done{}, "prepare: Prepare"},
			{0, Failed{Reason: "storage missing"}, "settle: Reconcile"},
			{0, Reconciled{Verdict: VerdictHere}, "done: Finish(false)"},
		},
	} {
		t.Run(name, func(t *testing.T) { runDialogue(t, sourceStepper(Defaults()), d) })
	}
}

// toPostcopy is the dialogue up to the switch to post-copy.
func toPostcopy() []exchange {
	return append(toPrecopy(), []exchange{
		{1 * time.Second, Progress{Round: 1, Sent: 1, Copied: 100, Remaining: 100}, "precopy:"},
		{2 * time.Second, Progress{Round: 2, Sent: 2, Copied: 200, Remaining: 100}, "precopy:"},
		{3 * time.Second, Progress{Round: 3, Sent: 3, Copied: 300, Remaining: 100}, "switchover: SwitchToPostcopy"},
		{3 * time.Second, Stopped{}, "switchover:"},
		{3 * time.Second, Done{}, "switchover:"},
		{3 * time.Second, Migration{Status: "postcopy-active"}, "ownership:"},
	}...)
}

func TestSourceStateMachineInPostcopy(t *testing.T) {
	c := Defaults()
	c.Converge, c.Stream.Postcopy = Postcopy, true
	const s = time.Second
	for name, d := range map[string][]exchange{
		"all of the memory is fetched": {
			{3 * s, Decided{Theirs}, "postcopy:"},
			{4 * s, Progress{Round: 4, Sent: 5}, "postcopy:"},
			{5 * s, Tick{}, "postcopy:"},
			{5 * s, Cancel{}, "postcopy:"},
			{5 * s, Migration{Status: "completed"}, "cleanup: Remove"},
			{5 * s, Done{}, "done: Finish(true)"},
		},
		"all was sent before the commit": {
			{3 * s, Migration{Status: "completed"}, "ownership:"},
			{3 * s, Decided{Theirs}, "cleanup: Remove"},
		},
		"one side of the stream is lost": {
			{3 * s, Decided{Theirs}, "postcopy:"},
			{99 * s, Tick{}, "postcopy:"},
			{
				99 * s,
				Migration{Status: "postcopy-paused"},
				"cleanup: AbortTarget{Reason:the connection to the target was lost before it had received all guest " +
					"memory} Remove",
			},
			{99 * s, Done{}, "done: Finish(false)"},
		},
		"the target node is fenced": {
			{3 * s, Decided{Theirs}, "postcopy:"},
			{4 * s, Failed{Reason: "fenced"}, "cleanup: Remove"},
			{4 * s, Failed{Reason: "busy"}, "done: Finish(false)"},
		},
		"the stream breaks with the last pages": { // QEMU reports this as "failed", not "postcopy-paused"
			{3 * s, Decided{Theirs}, "postcopy:"},
			{
				4 * s,
				Migration{Status: "failed"},
				"cleanup: AbortTarget{Reason:the connection to the target was lost before it had received all guest " +
					"memory} Remove",
			},
		},
		"all was copied while the store was unavailable": {
			{33 * s, Tick{}, "settle: Reconcile"},
			{34 * s, Reconciled{Verdict: VerdictMoved, Copied: true}, "done: Finish(true)"},
		},
		"QEMU dies before it has sent all memory": {
			{3 * s, Decided{Theirs}, "postcopy:"},
			{
				4 * s,
				Exited{},
				"done: AbortTarget{Reason:QEMU on the source exited before it had sent all guest memory} Finish(false)",
			},
		},
		"QEMU dies before the store has decided": {
			{3 * s, Exited{}, "ownership:"},
			{
				3 * s,
				Decided{Theirs},
				"done: AbortTarget{Reason:QEMU on the source exited before it had sent all guest memory} Finish(false)",
			},
		},
		"cancelling would lose guest memory": {
			{3 * s, Cancel{}, "ownership:"},
			{3 * s, Decided{Theirs}, "postcopy:"},
		},
		"the target gives up at the switch": {
			{3 * s, Decided{Mine}, "settle: Reconcile"},
			{3 * s, Reconciled{Verdict: VerdictStopped}, "done: Finish(false)"},
		},
		"the timeouts are longer at the switch": {
			{32 * s, Tick{}, "ownership:"},
			{33 * s, Tick{}, "settle: Reconcile"},
			{34 * s, Reconciled{Verdict: VerdictPostcopy}, "postcopy:"},
		},
	} {
		t.Run(name, func(t *testing.T) { runDialogue(t, sourceStepper(c), append(toPostcopy(), d...)) })
	}
	postcopy := toPostcopy()
	// the copy of the paused guest completes before QEMU switches
	runDialogue(t, sourceStepper(c), append(postcopy[:len(postcopy)-1], []exchange{
		{3 * s, Migration{Status: "completed"}, "ownership: Confirm"},
		{3 * s, Decided{Theirs}, "cleanup: Remove"},
	}...))
	runDialogue(t, sourceStepper(c), append(toPrecopy(), []exchange{ // it converges by itself
		{1 * s, Migration{Status: "completed"}, "ownership: Confirm"},
		{1500 * ms, Tick{}, "ownership:"},
		{2 * s, Tick{}, "ownership: Confirm"},
		{2 * s, Decided{Theirs}, "cleanup: Remove"},
	}...))
}

func TestTargetStateMachineInPostcopy(t *testing.T) {
	const s = time.Second
	split := []exchange{
		{1 * s, Migration{Status: "postcopy-active"}, "ownership: Commit"},
		{1 * s, Decided{Mine}, "cleanup: Continue"},
		{1 * s, Done{}, "postcopy: Announce"},
	}
	for name, d := range map[string][]exchange{
		"all pages arrive": append(split[:3:3], []exchange{
			{9 * s, Tick{}, "postcopy:"},
			{10 * s, Migration{Status: "postcopy-active"}, "postcopy:"},
			{19 * s, Tick{}, "postcopy:"},
			{19 * s, Migration{Status: "completed"}, "done: Finish(true)"},
		}...),
		"one side of the stream is lost": append(split[:3:3], []exchange{
			{2 * s, Migration{Status: "postcopy-paused"}, "cleanup: Remove"},
			{2 * s, Done{}, "done: Finish(true)"},
		}...),
		"the stream breaks with the last pages": append(split[:3:3], exchange{
			2 * s, Migration{Status: "failed"}, "cleanup: Remove",
		}),
		"QEMU waits for a page that does not come": append(split[:3:3], []exchange{
			{2 * s, Migration{Status: "postcopy-active"}, "postcopy:"},
			{11 * s, Tick{}, "postcopy:"},
			{11 * s, Frozen{}, "postcopy:"}, // a frozen QEMU cannot respond, which is not a failure
			{20 * s, Tick{}, "postcopy:"},
			{21 * s, Tick{}, "cleanup: Remove"},
		}...),
		"the source's QEMU died": append(split[:3:3], exchange{
			2 * s, Abort{Reason: "it died"}, "cleanup: Remove",
		}),
		"the source node is lost": append(split[:3:3], exchange{
			2 * s, Failed{Reason: "fenced"}, "cleanup: Remove",
		}),
		"the copy completes without the switch": {
			{1 * s, Migration{Status: "completed"}, "precopy:"}, {1 * s, Confirmed{}, "ownership: Commit"},
		},
		"the confirmation arrives first": {
			{1 * s, Confirmed{}, "precopy:"}, {1 * s, Migration{Status: "completed"}, "ownership: Commit"},
		},
		"the confirmation never arrives": {
			{1 * s, Migration{Status: "completed"}, "precopy:"}, {2 * s, Decided{Theirs}, "settle: Reconcile"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := Target{Limit: time.Minute, NeedsConfirmation: true, PostcopyStallLimit: 10 * s}
			step := func(now time.Duration, ev Event) (Phase, []Action) {
				var actions []Action
				m, actions = m.Step(now, ev)
				return m.Phase, actions
			}
			runDialogue(t, step, append([]exchange{{0, Begin{}, "prepare: Start"}, {0, Done{}, "precopy:"}}, d...))
		})
	}
}

func TestTheJournalOfRoundsIsBounded(t *testing.T) {
	var j Journal
	for n := 1; n <= 3*maxRounds; n++ {
		j, _ = j.Record(time.Duration(n)*time.Second, PhasePrecopy, Progress{
			Round: n, Sent: int64(n * 10), Pages: int64(n), Dirty: 7,
		})
	}
	if len(j.Rounds) != maxRounds || j.Rounds[0].Round != 1 || j.Rounds[maxRounds-1].Round != 3*maxRounds-1 {
		t.Errorf("%d rounds, from %+v to %+v", len(j.Rounds), j.Rounds[0], j.Rounds[len(j.Rounds)-1])
	}
	want := model.MigrationRound{Round: 299, Phase: "precopy", Pages: 1, Bytes: 10, DirtyBytesPerSec: 7, MS: 1000}
	if diff := cmp.Diff(want, j.Rounds[maxRounds-1]); diff != "" {
		t.Error(diff)
	}
}

func TestTargetStateMachine(t *testing.T) {
	for name, d := range map[string][]exchange{
		"a guest arrives": {
			{1 * ms, Migration{Status: "active"}, "precopy:"},
			{2 * ms, Migration{Status: "completed"}, "ownership: Commit"},
			{3 * ms, Decided{Mine}, "cleanup: Continue"},
			{4 * ms, Done{}, "done: Announce Finish(true)"},
		},
		"the source was faster": {
			{2 * ms, Migration{Status: "completed"}, "ownership: Commit"},
			{3 * ms, Decided{Theirs}, "settle: Reconcile"},
			{4 * ms, Reconciled{Verdict: VerdictMoved}, "done: Finish(false)"},
		},
		"only the store decides once the commit is sent": {
			{2 * ms, Migration{Status: "completed"}, "ownership: Commit"},
			{3 * ms, Abort{Reason: "cancelled"}, "ownership:"},
			{4 * ms, Exited{}, "ownership:"},
			{5 * ms, Failed{Reason: "the source was fenced"}, "ownership:"},
			{2 * time.Minute, Tick{}, "ownership:"},
			{2 * time.Minute, Decided{Mine}, "cleanup: Continue"},
		},
		"the source aborts":                 {{1 * ms, Decided{Theirs}, "settle: Reconcile"}},
		"the source's agent sends an abort": {{1 * ms, Abort{Reason: "cancelled"}, "settle: Reconcile"}},
		"the memory copy fails":             {{1 * ms, Migration{Status: "failed"}, "settle: Reconcile"}},
		"QEMU dies":                         {{1 * ms, Exited{}, "settle: Reconcile"}},
		"the source node is fenced":         {{1 * ms, Failed{Reason: "node n1 was fenced"}, "settle: Reconcile"}},
		"the source disappears": {
			{time.Minute - 1, Tick{}, "precopy:"},
			{time.Minute, Tick{}, "precopy: AskSource"},
			{2 * time.Minute, Tick{}, "settle: Reconcile"},
		},
		"QEMU refuses to continue": {
			{2 * ms, Migration{Status: "completed"}, "ownership: Commit"},
			{3 * ms, Decided{Mine}, "cleanup: Continue"},
			{4 * ms, Failed{Reason: "image locked"}, "settle: Reconcile"},
			{5 * ms, Reconciled{Verdict: VerdictHere}, "done: Finish(true)"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			begin := []exchange{{0, Begin{}, "prepare: Start"}, {0, Done{}, "precopy:"}}
			runDialogue(t, targetStepper(), append(begin, d...))
		})
	}
}

func TestLocalDisksAreMirroredFirstAndCompletedWhilePaused(t *testing.T) {
	begin := []exchange{
		{0, Begin{}, "check: Check"},
		{0, Done{}, "intent: WriteIntent"},
		{0, Done{}, "prepare: Prepare"},
		{0, Done{}, "disks: Mirror{Bandwidth:5}"},
		{1 * ms, Done{}, "disks:"},
	}
	ready := append(slices.Clone(begin),
		exchange{2 * ms, Mirrored{Copied: 7}, "disks:"},
		exchange{3 * ms, Mirrored{Copied: 9, Ready: true}, "setup: Transfer"},
		exchange{4 * ms, Done{}, "precopy:"},
	)
	for name, d := range map[string]struct{ before, then []exchange }{
		"a guest migrates": {ready, []exchange{
			{5 * ms, Stopped{}, "switchover:"},
			{5 * ms, Migration{Status: "pre-switchover"}, "switchover: CompleteMirrors"},
			{6 * ms, Migration{Status: "pre-switchover"}, "switchover:"},
			{7 * ms, Done{}, "switchover:"},
			{8 * ms, Migration{Status: "completed"}, "ownership:"},
			{9 * ms, Decided{Theirs}, "cleanup: Remove"},
		}},
		"a mirror is incomplete at the end": {ready, []exchange{
			{5 * ms, Migration{Status: "pre-switchover"}, "switchover: CompleteMirrors"},
			{6 * ms, Failed{Reason: "No space left on device"}, "settle: Reconcile"},
			{7 * ms, Reconciled{Verdict: VerdictHere}, "done: Finish(false)"},
		}},
		"a mirror fails during the memory copy": {
			ready, []exchange{{5 * ms, Failed{Reason: "Input/output error"}, "settle: SlowCopy Reconcile"}},
		},
		"the mirrors stall": {begin, []exchange{
			{30 * time.Second, Mirrored{Copied: 1, Left: 2}, "disks:"},
			{119 * time.Second, Mirrored{Copied: 1, Left: 2}, "disks:"},
			{119 * time.Second, Tick{}, "disks:"},
			{120 * time.Second, Tick{}, "settle: Reconcile"},
		}},
		// A slow mirror keeps reporting progress, but a QEMU that is blocked on the target does not respond.
		"QEMU does not respond": {begin, []exchange{
			{6 * time.Second, Mirrored{Copied: 1}, "disks:"},
			{95 * time.Second, Tick{}, "disks:"},
			{96 * time.Second, Tick{}, "settle: Reconcile"},
		}},
		"QEMU does not respond during the memory copy": {ready, []exchange{
			{89 * time.Second, Tick{}, "precopy:"},
			{91 * time.Second, Tick{}, "settle: SlowCopy Reconcile"},
		}},
		"the mirrors stall during the memory copy": {ready, []exchange{
			{30 * time.Second, Mirrored{Copied: 9}, "precopy:"}, // the guest is idle
			{31 * time.Second, Mirrored{Copied: 9, Left: 1}, "precopy:"},
			{32 * time.Second, Progress{Round: 1, Sent: 1}, "precopy:"},
			{39 * time.Second, Progress{Round: 1, Sent: 2}, "precopy:"},
			{39 * time.Second, Tick{}, "precopy:"},
			{119 * time.Second, Progress{Round: 1, Sent: 3}, "precopy:"},
			{120 * time.Second, Tick{}, "settle: SlowCopy Reconcile"},
		}},
		"the quorum is lost": {begin, []exchange{{time.Second, NoQuorum{}, "settle: Reconcile"}}},
		"the user cancels":   {begin, []exchange{{time.Second, Cancel{}, "settle: Reconcile"}}},
	} {
		t.Run(name, func(t *testing.T) {
			c := Defaults()
			c.Disks, c.DiskBandwidth = true, 5
			runDialogue(t, sourceStepper(c), append(slices.Clone(d.before), d.then...))
		})
	}
}

func TestTargetWaitsWhileSourceIsWorking(t *testing.T) {
	runDialogue(t, targetStepper(), []exchange{
		{0, Begin{}, "prepare: Start"},
		{0, Done{}, "precopy:"},
		{59 * time.Second, Tick{}, "precopy:"},
		{60 * time.Second, Tick{}, "precopy: AskSource"},
		{100 * time.Second, Tick{}, "precopy: AskSource"}, // there was no response
		{101 * time.Second, Alive{}, "precopy:"},
		{160 * time.Second, Tick{}, "precopy:"},
		{161 * time.Second, Tick{}, "precopy: AskSource"},
		{221 * time.Second, Tick{}, "settle: Reconcile"},
	})
}
