package ha_test

import (
	"slices"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// workerDialogue drives n1's worker, which has quorum and a lease. Statuses are compared only in the tests about them.
// The worker registers HA-managed guests with the guard (the node's self-fencing daemon).
type workerDialogue struct {
	dialogue
	v        ha.LocalView
	statuses bool
}

func newWorkerDialogue(t *testing.T) *workerDialogue {
	p := ha.DefaultParams()
	p.InFlight = 0 // except in the tests about it
	w := ha.NewWorker("n1", p)
	d := &workerDialogue{v: ha.LocalView{
		Revision: 1000, Quorate: true, LeaseValid: true,
		Resources: map[model.VMID]pveconf.HAState{}, Protected: map[model.VMID]ha.Protected{},
		Intents:  map[model.VMID]ha.Intent{},
		Statuses: map[model.VMID]ha.StatusRecord{}, Fenced: map[string]uint64{}, Processes: map[model.VMID]ha.Process{},
		Busy: map[model.VMID]string{},
	}}
	d.dialogue = dialogue{t: t, step: func(now time.Duration, ev ha.Event) []ha.Action {
		var out []ha.Action
		w, out = w.Step(now, ev)
		if d.statuses {
			return out
		}
		return slices.DeleteFunc(out, func(a ha.Action) bool { _, ok := a.(ha.SetStatus); return ok })
	}}
	return d
}

// guest adds a stopped guest whose protection record (the store's record of which node may run an HA-managed guest)
// names n1.
func (d *workerDialogue) guest(id model.VMID, state pveconf.HAState) {
	d.v.Guests = append(d.v.Guests, ha.Guest{
		VMID: id, Node: "n1", Revision: int64(id), MemoryMiB: 512, Storages: []string{"nas"},
	})
	d.v.Resources[id] = state
	d.v.Protected[id] = ha.Protected{Node: "n1", Revision: int64(id) + 100}
}

func (d *workerDialogue) setRunning(id model.VMID) { d.v.Processes[id] = ha.Process{Guarded: true} }

// exits ends a guest's process, and compares the worker's immediate actions.
func (d *workerDialogue) exits(id model.VMID, want ...string) {
	d.t.Helper()
	delete(d.v.Processes, id)
	d.send(ha.ProcessGone{VMID: id}, want...)
}

func (d *workerDialogue) view(want ...string) {
	d.t.Helper()
	v := d.v
	v.Guests = slices.Clone(v.Guests)
	v.Resources, v.Protected, v.Intents, v.Statuses = clone(v.Resources), clone(v.Protected), clone(v.Intents),
		clone(v.Statuses)
	v.Fenced, v.Processes, v.Busy = clone(v.Fenced), clone(v.Processes), clone(v.Busy)
	d.send(v, want...)
}

// If nothing else changes, the worker gets a view only when it requests one.
func TestWorkerRegistersGuestsWithGuardAgainWhenTimedDisarmEnds(t *testing.T) {
	d := newWorkerDialogue(t)
	d.guest(100, pveconf.HAStarted)
	d.setRunning(100)
	d.v.Unix, d.v.Mode = 1000, ha.Mode{Disarm: ha.DisarmFreeze, Until: 1010}
	d.view("release vm:100 [prot 200]", "wake 10s")
	d.done("release vm:100", 1001, "wake 10s")
	delete(d.v.Protected, 100)
	d.v.Revision, d.v.Processes[100] = 1001, ha.Process{}
	d.view("wake 10s")
	d.now, d.v.Unix = 10*time.Second, 1010
	d.view("register vm:100 [prot 0 conf 100] written false")
}

// A node that failed between the status and the registration would leave a "started" guest that cannot be recovered.
func TestWorkerReportsAGuestAsStartedOnlyOnceItCanBeRecovered(t *testing.T) {
	d := newWorkerDialogue(t)
	d.statuses = true
	d.guest(100, pveconf.HAStarted)
	record := d.v.Protected[100]
	delete(d.v.Protected, 100)
	d.v.Processes[100] = ha.Process{}
	d.view("register vm:100 [prot 0 conf 100] written false")
	d.setRunning(100) // the guard has it, and the transaction is pending
	d.view()
	d.done("register vm:100", 1001)
	d.v.Revision, d.v.Protected[100] = 1001, record
	d.view("status vm:100 started on n1")
}

// started answers the start of a guest and shows it running.
func (d *workerDialogue) started(id model.VMID) {
	d.t.Helper()
	d.done("start "+id.SID(), 0)
	d.setRunning(id)
	d.view()
}

func TestWorkerStartsAGuestThatShouldRun(t *testing.T) {
	d := newWorkerDialogue(t)
	d.guest(100, pveconf.HAStarted)
	d.view("start vm:100 attempt 1")
	d.reason("start", "start vm:100, attempt 1: the requested state is started")
	d.view() // the start is pending
	d.started(100)
	d.send(ha.Tick{})
}

// The command was given while the node was down. If the guest started first, it would only be stopped or moved again.
func TestWorkerDelaysStartForPendingMoveCommand(t *testing.T) {
	for _, kind := range []ha.CommandKind{ha.CommandMigrate, ha.CommandRelocate} {
		d := newWorkerDialogue(t)
		d.guest(100, pveconf.HAStarted)
		d.v.Members = map[string]int64{"n1": 1, "n3": 3}
		d.v.Statuses[100] = status(ha.StatusFreeze, "n1", "")
		d.v.Commands = map[model.VMID]ha.CommandRecord{
			100: {Command: ha.Command{Kind: kind, Target: "n3"}, Revision: 7},
		}
		d.view("wake 5s")
		d.v.Commands, d.v.Statuses[100] = nil, status(ha.StatusMigrate, "n1", "n3")
		d.view("hand over vm:100 to n3")
	}
}

func TestWorkerWaitForPendingCommandIsBounded(t *testing.T) {
	d := newWorkerDialogue(t)
	d.guest(100, pveconf.HAStarted)
	d.v.Commands = map[model.VMID]ha.CommandRecord{
		100: {Command: ha.Command{Kind: ha.CommandMigrate, Target: "n3"}, Revision: 7},
	}
	d.view("wake 5s")
	d.now = 5 * time.Second
	d.view("start vm:100 attempt 1")
}

func TestShutdownStopsHAGuestsLast(t *testing.T) {
	d := newWorkerDialogue(t)
	d.guest(100, pveconf.HAStarted)
	d.setRunning(100)
	d.v.NodeMode, d.v.OthersRun = ha.NodeMode{Shutdown: ha.NodeReboot, BootID: "b"}, true
	d.view()
	w, _ := ha.NewWorker("n1", ha.DefaultParams()).Step(0, d.v)
	if may, why := w.MayLeave(0); may ||
		why != "guests without HA have not shut down yet; HA-managed guests keep running until they have" {
		t.Errorf("got %v, %q", may, why)
	}
	d.v.OthersRun = false
	d.view("stop vm:100")
}

// A fence marker is a file on shared storage that tells a node to fence itself, like SBD's poison pill.
func TestWorkerWritesFenceMarkersBeforeStart(t *testing.T) {
	d := newWorkerDialogue(t)
	d.guest(100, pveconf.HAStarted)
	d.v.Fenced["n3"] = 7
	d.v.Fenced["n2"] = 5
	d.view("start vm:100 attempt 1 marker n2:5 marker n3:7")
}

func TestWorkerImmediatelyRestartsGuestWhoseQEMUDied(t *testing.T) {
	d := newWorkerDialogue(t)
	d.guest(100, pveconf.HAStarted)
	d.setRunning(100)
	d.view()
	d.now = time.Hour
	d.exits(100, "start vm:100 attempt 1")
	d.reason("start", "start vm:100, attempt 1: the QEMU process exited; restarting the guest")
}

func TestWorkerRestartsAGuestThatShutItselfDown(t *testing.T) {
	// A shutdown from inside looks the same from here: the guest is gone and should run.
	d := newWorkerDialogue(t)
	d.guest(100, pveconf.HAStarted)
	d.setRunning(100)
	d.view()
	delete(d.v.Processes, 100)
	d.view("start vm:100 attempt 1")
}

func TestWorkerWaitsLongerEachTimeAGuestDies(t *testing.T) {
	d := newWorkerDialogue(t)
	d.guest(100, pveconf.HAStarted)
	d.view("start vm:100 attempt 1")
	d.started(100)
	waits := []time.Duration{0, 1, 2, 4, 8, 16, 30, 30}
	for i, wait := range waits {
		d.now += 100 * time.Millisecond
		start := "start vm:100 attempt " + string(rune('2'+i))
		if wait == 0 {
			d.exits(100, start)
		} else {
			due := d.now + wait*time.Second
			d.exits(100, "wake "+due.String())
			d.now = due - time.Millisecond
			d.send(ha.Tick{}, "wake "+due.String())
			d.now = due
			d.send(ha.Tick{}, start)
		}
		d.started(100)
	}
	d.now += time.Minute // it ran stably, so the count starts over
	d.exits(100, "start vm:100 attempt 1")
}

// The fenced node may hold the lock, and may release it at any moment.
func TestWorkerRetriesLockedImageQuicklyUntilServerLockExpires(t *testing.T) {
	d := newWorkerDialogue(t)
	d.v.Fenced["n2"] = 7
	d.guest(100, pveconf.HAStarted)
	d.now = time.Minute
	d.view("start vm:100 attempt 1 marker n2:7")
	for i := 2; i <= 401; i++ {
		due := d.now + 250*time.Millisecond
		d.failed("start", ha.FailLocked, "image in use", "wake "+due.String())
		d.now = due
		actions := d.step(d.now, ha.Tick{})
		if len(actions) != 1 || actions[0].(ha.Start).Attempt != i {
			t.Fatalf("at %s: got %v, want attempt %d", d.now, actions, i)
		}
		d.last = actions
	}
	if d.now != 160*time.Second {
		t.Fatalf("now = %s, want 160s", d.now)
	}
	d.failed("start", ha.FailLocked, "image in use", "start vm:100 attempt 402 marker n2:7")
	d.failed("start", ha.FailLocked, "image in use", "wake 2m41s")
	d.now = 161 * time.Second
	d.send(ha.Tick{}, "start vm:100 attempt 403 marker n2:7")
	d.failed("start", ha.FailLocked, "image in use", "wake 2m43s")
}

func TestWorkerBacksOffUncountedFailures(t *testing.T) {
	for name, c := range map[string]struct {
		kind    ha.FailKind
		counted bool // after LockTimeout
	}{
		"locked image":         {ha.FailLocked, true},
		"locked configuration": {ha.FailConfigLocked, true},
		"busy":                 {ha.FailConflict, true},
		"node fault":           {ha.FailUnready, false},
	} {
		t.Run(name, func(t *testing.T) {
			d := newWorkerDialogue(t)
			d.guest(100, pveconf.HAStarted)
			d.now = time.Minute
			d.view("start vm:100 attempt 1")
			tries, soon := 0, 0
			for longest := time.Duration(0); d.now < time.Minute+100*time.Second; tries++ {
				actions := d.step(d.now, ha.ActionFailed{
					Action: d.last[0], Kind: c.kind, Reason: "VM is locked (backup)",
				})
				wake, ok := actions[len(actions)-1].(ha.Wake)
				if !ok {
					t.Fatalf("at %s: %v", d.now, actions)
				}
				if d.now < time.Minute+5*time.Second {
					soon++
				}
				longest = max(longest, wake.At-d.now)
				if longest > 5*time.Second {
					t.Fatalf("the worker waits for %s", longest)
				}
				d.now = wake.At
				d.last = d.step(d.now, ha.Tick{})
			}
			if tries > 90 || soon < 20 {
				t.Errorf("%d attempts in 100 s, %d of them in the first five seconds", tries, soon)
			}
			actions := d.step(d.now, ha.ActionFailed{Action: d.last[0], Kind: c.kind, Reason: "VM is locked (backup)"})
			if _, counted := actions[0].(ha.Start); counted != c.counted {
				t.Errorf("after 100 s, want a first counted failure and an immediate retry: got %v, want %v",
					counted, c.counted)
			}
		})
	}
}

// Failures from hours ago, while the guest was running, must not delay it now.
func TestWorkerForgetsUncountedFailuresOnceGuestRuns(t *testing.T) {
	d := newWorkerDialogue(t)
	d.guest(100, pveconf.HAStarted)
	d.setRunning(100)
	d.now = time.Minute
	d.view()
	d.step(d.now, ha.ActionFailed{Action: ha.Migrate{VMID: 100, Target: "n2"}, Kind: ha.FailConflict, Reason: "busy"})
	d.view()
	d.now = 5 * time.Hour
	d.exits(100, "start vm:100 attempt 1")
	d.failed("start", ha.FailUnready, "the guard does not respond", "wake "+(d.now+250*time.Millisecond).String())
}

func TestWorkerReportsWhetherLocalStartIsPending(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*ha.LocalView)
		want   bool
	}{
		"it is":                      {func(*ha.LocalView) {}, true},
		"no quorum":                  {func(v *ha.LocalView) { v.Quorate, v.Guests = false, nil }, true},
		"guest is running":           {func(v *ha.LocalView) { v.Processes[100] = ha.Process{} }, false},
		"guest has moved":            {func(v *ha.LocalView) { v.Guests = nil }, false},
		"requested state is stopped": {func(v *ha.LocalView) { v.Resources[100] = pveconf.HAStopped }, false},
		"guest is ignored":           {func(v *ha.LocalView) { delete(v.Resources, 100) }, false},
		"HA is disarmed":             {func(v *ha.LocalView) { v.Mode.Disarm = ha.DisarmFreeze }, false},
		"node is shutting down":      {func(v *ha.LocalView) { v.NodeMode.Shutdown = ha.NodeReboot }, false},
		"it is in error": {func(v *ha.LocalView) {
			v.Config = map[model.VMID]ha.Resource{}
			v.Statuses[100] = status(ha.StatusError, "n1", "")
		}, false},
		"guest has another target": {func(v *ha.LocalView) {
			v.Statuses[100] = status(ha.StatusRelocate, "n1", "n2")
		}, false},
	} {
		d := newWorkerDialogue(t)
		d.guest(100, pveconf.HAStarted)
		c.change(&d.v)
		w, _ := ha.NewWorker("n1", ha.DefaultParams()).Step(time.Minute, d.v)
		if got := w.AwaitsStart(100); got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}

func status(s ha.StatusState, node, target string) ha.StatusRecord {
	return ha.StatusRecord{State: s, Node: node, Target: target, Revision: 1}
}

func TestWorkerBacksOffWhenAStartFails(t *testing.T) {
	d := newWorkerDialogue(t)
	d.statuses = true
	d.guest(100, pveconf.HAStarted)
	d.view("status vm:100 starting on n1", "start vm:100 attempt 1")
	d.done("status", 1001)
	d.v.Revision, d.v.Statuses[100] = 1001, ha.StatusRecord{State: ha.StatusStarting, Node: "n1", Revision: 1001}
	d.view()
	d.failed("start", ha.FailOther, "no bridge vmbr0", "status vm:100 error on n1", "start vm:100 attempt 2")
	d.reason("status", "vm:100 is error: start failed: no bridge vmbr0")
	d.failed("start", ha.FailOther, "no bridge vmbr0", "wake 1s")
}

func TestWorkerRetriesSoonAfterStaleView(t *testing.T) {
	d := newWorkerDialogue(t)
	d.guest(100, pveconf.HAStarted)
	d.view("start vm:100 attempt 1")
	d.failed("start", ha.FailConflict, "configuration is on another node", "wake 250ms")
	d.v.Guests = nil
	d.now = time.Second
	d.view()
}

func TestWorkerStopsAGuestThatShouldNotRun(t *testing.T) {
	for _, state := range []pveconf.HAState{pveconf.HAStopped, pveconf.HADisabled} {
		t.Run(string(state), func(t *testing.T) {
			d := newWorkerDialogue(t)
			d.guest(100, state)
			d.setRunning(100)
			d.view("stop vm:100")
			d.view()
			d.exits(100)
			d.done("stop", 0)
			d.view()
		})
	}
}

func TestWorkerLeavesAnIgnoredGuestAlone(t *testing.T) {
	d := newWorkerDialogue(t)
	d.guest(100, pveconf.HAIgnored)
	delete(d.v.Protected, 100)
	d.view()
	d.v.Processes[100] = ha.Process{}
	d.view()
}

func TestWorkerRegistersGuestWithGuardBeforeStart(t *testing.T) {
	d := newWorkerDialogue(t)
	d.guest(100, pveconf.HAStarted)
	delete(d.v.Protected, 100)
	d.view("register vm:100 [prot 0 conf 100] written false")
	d.done("register", 1001)
	d.view() // does not show the record yet
	d.v.Revision, d.v.Protected[100] = 1001, ha.Protected{Node: "n1", Revision: 1001}
	d.view("start vm:100 attempt 1")
}

func TestWorkerRegistersRunningGuestWithGuard(t *testing.T) {
	d := newWorkerDialogue(t)
	d.guest(100, pveconf.HAStarted)
	// it arrived by an offline migration
	d.v.Protected[100] = ha.Protected{Node: "n2", Revision: 77}
	d.v.Processes[100] = ha.Process{}
	d.view("register vm:100 [prot 77 conf 100] written false")
}

func TestWorkerReportsAnUnfenceableGuestInsteadOfProtectingIt(t *testing.T) {
	d := newWorkerDialogue(t)
	d.statuses = true
	d.guest(100, pveconf.HAStarted)
	delete(d.v.Protected, 100)
	d.v.Processes[100] = ha.Process{Unfenceable: "scsi0 uses io_uring"}
	d.view("status vm:100 started on n1")
	d.reason("status", "vm:100 is started: fencing cannot stop all writes, because scsi0 uses io_uring: "+
		"restart or migrate the guest")
}

func TestWorkerStopsAndMigratesUnfenceableGuestsAndKeepsTheirProtection(t *testing.T) {
	d := newWorkerDialogue(t)
	d.guest(100, pveconf.HAStopped)
	d.guest(101, pveconf.HAStarted)
	d.guest(102, pveconf.HAStarted)
	delete(d.v.Protected, 100)
	delete(d.v.Protected, 101)
	for _, g := range d.v.Guests {
		d.v.Processes[g.VMID] = ha.Process{Unfenceable: "scsi0 uses io_uring"}
	}
	d.v.Members, d.v.Statuses[101] = map[string]int64{"n1": 1, "n2": 2}, status(ha.StatusMigrate, "n1", "n2")
	d.view("stop vm:100", "migrate vm:101 to n2", "register vm:102 [prot 202 conf 102] written true")
}

func TestWorkerReregistersGuestUnknownToGuard(t *testing.T) {
	d := newWorkerDialogue(t)
	d.guest(100, pveconf.HAStarted)
	d.v.Processes[100] = ha.Process{}
	d.view("register vm:100 [prot 200 conf 100] written true")
	d.failed("register", ha.FailOther, "no guard", "register vm:100 [prot 200 conf 100] written true")
	d.failed("register", ha.FailOther, "no guard", "wake 1s")
}

func TestWorkerReportsGuardFailureUntilItClears(t *testing.T) {
	d := newWorkerDialogue(t)
	d.statuses = true
	d.guest(100, pveconf.HAStarted)
	delete(d.v.Protected, 100)
	d.v.Statuses[100] = ha.StatusRecord{State: ha.StatusStarting, Node: "n1", Revision: 900}
	d.view("register vm:100 [prot 0 conf 100] written false")
	d.failed("register", ha.FailOther, "no guard", "status vm:100 error on n1",
		"register vm:100 [prot 0 conf 100] written false")
	d.reason("status", "vm:100 is error: registration with the guard failed: no guard")
	d.done("status", 1001)
	d.done("register", 1002)
	d.v.Revision, d.v.Protected[100] = 1002, ha.Protected{Node: "n1", Revision: 1002}
	d.v.Statuses[100] = ha.StatusRecord{
		State: ha.StatusError, Node: "n1", Reason: "registration with the guard failed: no guard", Revision: 1001,
	}
	d.view("status vm:100 starting on n1", "start vm:100 attempt 1")
	d.reason("status", "vm:100 is starting: ")
}

func TestWorkerReleasesGuestsOutsideHA(t *testing.T) {
	d := newWorkerDialogue(t)
	d.guest(100, pveconf.HAStarted)
	delete(d.v.Resources, 100)
	d.setRunning(100)
	d.view("release vm:100 [prot 200]")
	d.done("release", 1001)
	d.v.Revision, d.v.Processes[100] = 1001, ha.Process{}
	delete(d.v.Protected, 100)
	d.view()
}

// The record is deleted first, so it does not show that the guard missed the release.
func TestWorkerRetriesRegistrationWithUnresponsiveGuard(t *testing.T) {
	d := newWorkerDialogue(t)
	d.guest(100, pveconf.HAIgnored)
	d.setRunning(100)
	d.view("release vm:100 [prot 200]")
	d.failed("release vm:100", ha.FailOther, "the guard does not respond", "release vm:100 [prot 200]")
	d.failed("release vm:100", ha.FailOther, "the guard does not respond", "wake 1s")
	delete(d.v.Protected, 100)
	d.now = second
	d.view("release vm:100 [prot 0]")
	d.done("release vm:100", 1001)
	d.v.Revision, d.v.Processes[100] = 1001, ha.Process{}
	d.view()
}

func TestWorkerDoesNotRegisterGuestTiedToNode(t *testing.T) {
	d := newWorkerDialogue(t)
	d.statuses = true
	d.guest(100, pveconf.HAStarted)
	d.v.Guests[0].Local = "scsi0 is on storage local, which is not shared"
	d.v.Fenced["n3"] = 7
	delete(d.v.Protected, 100)
	d.view("status vm:100 starting on n1", "start vm:100 attempt 1 marker n3:7") // it may also have shared disks
	d.reason("status", "vm:100 is starting: not protected by HA: the guest is tied to n1 because scsi0 is on storage "+
		"local, which is not shared")
	d.v.Protected[100] = ha.Protected{Node: "n1", Revision: 200}
	d.done("start", 0)
	d.setRunning(100)
	d.view("release vm:100 [prot 200]")
}

func TestWorkerOnlyPollsWithoutQuorumOrLease(t *testing.T) {
	for _, lost := range []string{"quorum", "lease"} {
		t.Run(lost, func(t *testing.T) {
			d := newWorkerDialogue(t)
			d.guest(100, pveconf.HAStarted)
			d.guest(101, pveconf.HAStopped)
			d.guest(102, pveconf.HAStarted)
			delete(d.v.Protected, 102)
			d.setRunning(100)
			d.setRunning(101)
			d.v.Quorate, d.v.LeaseValid = lost != "quorum", lost != "lease"
			d.view("wake 1s")
			d.exits(100, "wake 1s")
			d.now = time.Hour
			d.send(ha.Tick{}, "wake 1h0m1s")
			d.v.Quorate, d.v.LeaseValid = true, true
			d.view("start vm:100 attempt 1", "stop vm:101", "register vm:102 [prot 0 conf 102] written false")
		})
	}
}

func TestWorkerSkipsMigratingGuest(t *testing.T) {
	d := newWorkerDialogue(t)
	d.guest(100, pveconf.HAStarted)
	d.setRunning(100)
	d.view()
	d.v.Intents[100] = ha.Intent{Revision: 300, VMID: 100, Source: "n1", Target: "n2"}
	d.view()
	d.exits(100)
	d.view()
	delete(d.v.Intents, 100) // decided for n1, whose QEMU is gone
	d.view("start vm:100 attempt 1")
	d.reason("start", "start vm:100, attempt 1: the requested state is started") // not counted as the guest's failure
}

func TestWorkerSkipsBusyGuest(t *testing.T) {
	d := newWorkerDialogue(t)
	d.guest(100, pveconf.HAStarted)
	d.setRunning(100)
	d.v.Busy[100] = "qmreboot"
	d.view()
	d.exits(100)
	d.v.Processes[100] = ha.Process{State: ha.ProcessIncoming}
	d.view()
	d.setRunning(100)
	delete(d.v.Busy, 100)
	d.view()
}

func TestWorkerKillsALeftoverIncomingQEMUBeforeItStartsTheGuest(t *testing.T) {
	d := newWorkerDialogue(t)
	d.guest(100, pveconf.HAStarted)
	d.v.Processes[100] = ha.Process{State: ha.ProcessIncoming, Guarded: true}
	d.view("discard vm:100 incoming true")
	d.exits(100)
	d.done("discard", 0)
	d.view("start vm:100 attempt 1")
}

func TestWorkerKillsAQEMUWhoseGuestIsElsewhere(t *testing.T) {
	d := newWorkerDialogue(t)
	d.setRunning(100)
	d.setRunning(101)
	d.v.Intents[101] = ha.Intent{VMID: 101, Source: "n2", Target: "n1"}
	d.view("discard vm:100 incoming false")
	d.failed("discard", ha.FailConflict, "configuration is on this node", "wake 250ms")
	d.guest(100, pveconf.HAStarted) // the view was older than the guest
	d.now = time.Second
	d.view()
}

func TestWorkerReportsGuestState(t *testing.T) {
	d := newWorkerDialogue(t)
	d.statuses = true
	revision := int64(1000)
	shows := func(state ha.StatusState, reason string) {
		t.Helper()
		revision++
		d.reason("status", "vm:100 is "+string(state)+": "+reason)
		d.done("status", revision)
		d.v.Revision = revision
		d.v.Statuses[100] = ha.StatusRecord{State: state, Node: "n1", Reason: reason, Revision: revision}
	}
	d.v.Statuses[100] = ha.StatusRecord{State: ha.StatusFence, Node: "n3", Revision: 900}
	d.guest(100, pveconf.HAStarted)
	d.view("status vm:100 starting on n1", "start vm:100 attempt 1")
	shows(ha.StatusStarting, "")
	d.view()
	d.done("start", 0)
	d.setRunning(100)
	d.view("status vm:100 started on n1")
	shows(ha.StatusStarted, "")
	d.v.Intents[100] = ha.Intent{VMID: 100, Source: "n1", Target: "n2"}
	d.view("status vm:100 migrate on n1")
	shows(ha.StatusMigrate, "from n1 to n2")
	delete(d.v.Intents, 100)
	d.v.Resources[100] = pveconf.HAStopped
	d.view("status vm:100 request_stop on n1", "stop vm:100")
	shows(ha.StatusStopping, "")
	d.exits(100)
	d.done("stop", 0)
	d.view("status vm:100 stopped on n1")
	shows(ha.StatusStopped, "")
	d.view()
}

func TestNewRequestedStateResetsFailures(t *testing.T) {
	d := newWorkerDialogue(t)
	d.guest(100, pveconf.HAStarted)
	d.view("start vm:100 attempt 1")
	d.failed("start", ha.FailOther, "no image", "start vm:100 attempt 2")
	d.failed("start", ha.FailOther, "no image", "wake 1s")
	d.v.Resources[100] = pveconf.HAStopped
	d.view()
	d.v.Resources[100] = pveconf.HAStarted
	d.view("start vm:100 attempt 1")
}

func TestRestartWaitsForInFlightWrites(t *testing.T) {
	w := ha.NewWorker("n1", ha.DefaultParams())
	d := newWorkerDialogue(t)
	d.step = func(now time.Duration, ev ha.Event) (actions []ha.Action) {
		w, actions = w.Step(now, ev)
		return actions
	}
	d.guest(100, pveconf.HAStarted)
	d.setRunning(100)
	d.v.Statuses[100] = ha.StatusRecord{State: ha.StatusStarted, Node: "n1", Revision: 9}
	d.view()
	d.now = time.Minute
	d.exits(100, "status vm:100 starting on n1", "wake 1m0.5s")
	d.now += 500 * time.Millisecond
	d.send(ha.Tick{}, "start vm:100 attempt 1")
}
