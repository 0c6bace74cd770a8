package qemumigrate

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qmp/qmptest"
)

// inSimCluster runs f in a new simulated cluster, inside a synctest bubble.
func inSimCluster(t *testing.T, f func(w *simCluster)) {
	t.Helper()
	synctest.Test(t, func(b *testing.T) {
		failed := t.Failed()
		w := newSimCluster(b)
		defer w.close()
		time.Sleep(100 * time.Millisecond) // between the first and second polls of the agents (the per-node daemons)
		f(w)
		if t.Failed() && !failed {
			t.Log(w.trace())
		}
	})
}

func TestRunningGuestMigrates(t *testing.T) {
	inSimCluster(t, func(w *simCluster) {
		w.migrate(w.ctx)
		if err := <-w.result; err != nil {
			t.Error(err)
		}
		time.Sleep(3 * time.Second)
		if err := w.verify(false); err != nil {
			t.Error(err)
		}
		if got := w.qemus.Running(); !slices.Equal(got, []string{nodeB}) {
			t.Errorf("the guest runs on %q", got)
		}
		kv, err := w.managerStore.Get(w.ctx, model.ProtectedPrefix+guest.String(), store.Local)
		if err != nil || string(kv.Value) != `{"node":"n2"}` {
			t.Errorf("the protection record is %s, %v", kv.Value, err)
		}
	})
}

// The target can commit before the source's QEMU reports completion and its final counters.
func TestFinalCountersAreReportedIfTheCommitComesFirst(t *testing.T) {
	inSimCluster(t, func(w *simCluster) {
		w.qemus.SetTiming(qmptest.Timing{Round: time.Millisecond, Rounds: 1, Slack: 100 * time.Millisecond})
		var last model.Progress
		var rounds []model.MigrationRound
		w.progress = func(p model.Progress, now []model.MigrationRound) { last, rounds = p, now }
		w.migrate(w.ctx)
		if err := <-w.result; err != nil {
			t.Error(err)
		}
		if last.DowntimeMS == 0 || len(rounds) == 0 || rounds[len(rounds)-1].Phase != string(migrate.PhaseSwitchover) {
			t.Errorf("the final statistics are %+v, the rounds %+v", last, rounds)
		}
	})
}

func TestFallbackToOneNetworkIsLogged(t *testing.T) {
	inSimCluster(t, func(w *simCluster) {
		w.config.Stream.MPTCP = true // which the fake does not support
		w.migrate(w.ctx)
		if err := <-w.result; err != nil {
			t.Error(err)
		}
		if !w.logged("Multipath TCP is missing or disabled on n2; the migration uses one network") {
			t.Error("the log does not mention the fallback to one network")
		}
	})
	inSimCluster(t, func(w *simCluster) {
		w.config.Stream.MPTCP, w.multipathErr = true, map[string]error{nodeA: errors.ErrUnsupported}
		w.migrate(w.ctx)
		if err := <-w.result; err != nil || !w.logged("Multipath TCP is missing or disabled on n1;") {
			t.Errorf("the log does not name the source, or the migration failed: %v", err)
		}
	})
	disks := []Disk{{Node: "drive-virtio0"}}
	for _, c := range []struct {
		s    migrate.Stream
		has  bool
		disk []Disk
		want string
	}{
		{migrate.Stream{}, false, disks, ""},
		{migrate.Stream{MPTCP: true}, true, nil, ""},
		{
			migrate.Stream{MPTCP: true},
			true, disks,
			"multipath: memory is sent over both networks, but disks use only one; the migration fails if that " +
				"network goes down",
		},
		{migrate.Stream{MPTCP: true, Postcopy: true}, false, nil, ""},
	} {
		s := &source{mirrored: c.disk, prepared: PrepareResponse{MPTCP: c.has}}
		s.Config.Stream = c.s
		if got := s.singlePathNote(); got != c.want {
			t.Errorf("%+v: %q, want %q", c, got, c.want)
		}
	}
}

// Its images must be active too, because QEMU exits at the first operation on an inactive one.
func TestAPausedGuestStaysPausedWhereverItEndsUp(t *testing.T) {
	for _, c := range []struct {
		at   string
		what func(*simCluster, context.CancelFunc)
		node string
	}{
		{"", nil, nodeB},
		{"n2 txn answer #1", killAgent(nodeB), nodeB},
		{"n1 received #1", loseQuorum(nodeB), nodeA},
	} {
		inSimCluster(t, func(w *simCluster) {
			q, err := w.nodes[nodeA].currentAgent().hold(w.ctx, w.nodes[nodeA].process())
			if err != nil {
				t.Fatal(err)
			}
			if err := q.QMP().Execute(w.ctx, "stop", nil, nil); err != nil {
				t.Fatal(err)
			}
			w.injectAt(c.at, func() { c.what(w, nil) })
			w.migrate(w.ctx)
			if err := <-w.result; (err == nil) != (c.node == nodeB) {
				t.Errorf("%s: %v", c.at, err)
			}
			time.Sleep(20 * time.Second)
			if p := w.nodes[c.node].process(); p == nil || p.Status() == "running" || !p.HasImages() {
				t.Errorf("%s: the guest runs, or has no images: %s", c.at, w.trace())
			}
			if v := w.qemus.Violations(); len(v) > 0 {
				t.Error(v)
			}
		})
	}
}

func TestTargetResumesOnlyAfterTheCommit(t *testing.T) {
	inSimCluster(t, func(w *simCluster) {
		w.migrate(w.ctx)
		<-w.result
		synctest.Wait() // the source finishes at the commit, and the target resumes the guest after it
		w.mu.Lock()
		defer w.mu.Unlock()
		at := func(p string) int { return slices.Index(w.points, p+" #1") }
		if at("n1 received") > at("n2 txn") || at("n2 txn answer") > at("n2 command cont") ||
			at("n2 command cont") < 0 {
			t.Errorf("order of events: %q", w.points)
		}
		if at("n1 command cont") >= 0 {
			t.Error("the source was told to continue")
		}
	})
}

// fault is an injected failure, together with the recovery from it.
type fault struct {
	name    string
	inject  func(w *simCluster, cancel context.CancelFunc)
	reboots bool // it costs the guest its memory
}

func later(w *simCluster, d time.Duration, f func()) {
	w.wg.Go(func() {
		if wait.Sleep(w.ctx, d) {
			f()
		}
	})
}

func killAgent(name string) func(*simCluster, context.CancelFunc) {
	return func(w *simCluster, _ context.CancelFunc) {
		m := w.nodes[name]
		m.currentAgent().kill()
		later(w, 2*time.Second, m.startAgent)
	}
}

func killQEMU(name string) func(*simCluster, context.CancelFunc) {
	return func(w *simCluster, _ context.CancelFunc) {
		if p := w.nodes[name].process(); p != nil {
			p.Die()
		}
	}
}

// breakMonitor closes an agent's connections to QEMU, which keeps running.
func breakMonitor(name string) func(*simCluster, context.CancelFunc) {
	return func(w *simCluster, _ context.CancelFunc) {
		a := w.nodes[name].currentAgent()
		w.mu.Lock()
		defer w.mu.Unlock()
		for _, c := range a.conns {
			_ = c.Close()
		}
	}
}

// breakBusyMonitor is breakMonitor for a QEMU that accepts no new connection for a while.
func breakBusyMonitor(name string) func(*simCluster, context.CancelFunc) {
	return func(w *simCluster, cancel context.CancelFunc) {
		w.nodes[name].busy.Store(true)
		later(w, 2*time.Second, func() { w.nodes[name].busy.Store(false) })
		breakMonitor(name)(w, cancel)
	}
}

func powerOff(name string) func(*simCluster, context.CancelFunc) {
	return func(w *simCluster, _ context.CancelFunc) {
		m := w.nodes[name]
		w.mu.Lock()
		a := m.agent
		m.off, m.isolatedAt = true, time.Now()
		w.mu.Unlock()
		a.kill()
		if p := m.process(); p != nil {
			p.Die()
		}
		m.store.SetQuorum(false)
	}
}

// partition disconnects the two nodes from each other for a while. Both still reach the store.
func partition(w *simCluster, _ context.CancelFunc) {
	set := func(partitioned bool) {
		w.qemus.Partition(partitioned)
		w.mu.Lock()
		w.partitioned = partitioned
		w.mu.Unlock()
	}
	set(true)
	later(w, 20*time.Second, func() { set(false) })
}

func loseQuorum(names ...string) func(*simCluster, context.CancelFunc) {
	return func(w *simCluster, _ context.CancelFunc) {
		for _, n := range names {
			w.nodes[n].store.SetQuorum(false)
		}
		later(w, 8*time.Second, func() {
			for _, n := range names {
				w.nodes[n].store.SetQuorum(true)
			}
		})
	}
}

// isolate disconnects a node completely until it is fenced. Its guard (the self-fencing daemon) kills its guests when
// its lease expires, and it returns half a minute later.
func isolate(name string) func(*simCluster, context.CancelFunc) {
	return func(w *simCluster, _ context.CancelFunc) {
		m := w.nodes[name]
		m.store.SetQuorum(false)
		w.qemus.Partition(true)
		w.mu.Lock()
		w.partitioned = true
		m.isolatedAt = time.Now()
		w.mu.Unlock()
		later(w, 9*time.Second, func() {
			if p := m.process(); p != nil {
				p.Die()
			}
		})
		later(w, 30*time.Second, func() {
			m.store.SetQuorum(true)
			w.qemus.Partition(false)
			w.mu.Lock()
			w.partitioned = false
			m.isolatedAt = time.Time{}
			w.mu.Unlock()
		})
	}
}

func loseResponses(name string) func(*simCluster, context.CancelFunc) {
	return func(w *simCluster, _ context.CancelFunc) { w.nodes[name].store.LoseNextAnswers(2) }
}

func faults() []fault {
	return []fault{
		{"the source's agent dies", killAgent(nodeA), false},
		{"the target's agent dies", killAgent(nodeB), false},
		{"both agents die", func(w *simCluster, c context.CancelFunc) {
			killAgent(nodeA)(w, c)
			killAgent(nodeB)(w, c)
		}, false},
		{"the source's QEMU dies", killQEMU(nodeA), true},
		{"the target's QEMU dies", killQEMU(nodeB), true},
		{"the source's monitor connection breaks", breakMonitor(nodeA), false},
		{"the target's monitor connection breaks", breakMonitor(nodeB), false},
		{"the monitor connection of a busy source breaks", breakBusyMonitor(nodeA), false},
		{"the target's monitor connection breaks while it cannot commit", func(w *simCluster, c context.CancelFunc) {
			w.nodes[nodeB].store.SetQuorum(false)
			later(w, 100*time.Millisecond, func() { breakMonitor(nodeB)(w, c) })
			later(w, time.Second, func() { w.nodes[nodeB].store.SetQuorum(true) })
		}, false},
		{"the source node loses power", powerOff(nodeA), true},
		{"the target node loses power", powerOff(nodeB), true},
		{"the source node is isolated", isolate(nodeA), true},
		{"the target node is isolated", isolate(nodeB), true},
		{"the nodes are partitioned", partition, false},
		{"the source has no quorum", loseQuorum(nodeA), false},
		{"the target has no quorum", loseQuorum(nodeB), false},
		{"no node has quorum", loseQuorum(nodeA, nodeB), false},
		{"responses to the source are lost", loseResponses(nodeA), false},
		{"responses to the target are lost", loseResponses(nodeB), false},
		{"the user cancels", func(_ *simCluster, cancel context.CancelFunc) { cancel() }, false},
	}
}

// timings are the orders in which the two sides can notice completion.
func timings() map[string]qmptest.Timing {
	p := qmptest.Timing{
		Round: 20 * time.Millisecond, Rounds: 3, Switch: 5 * time.Millisecond, Load: 3 * time.Millisecond,
		Slack: 2 * time.Millisecond,
	}
	q := p
	q.Slack = -20 * time.Millisecond
	return map[string]qmptest.Timing{"target first": p, "source first": q}
}

// faultPoints lists the points of an undisturbed migration at which a fault can be injected.
func faultPoints(t *testing.T, timing qmptest.Timing) (points []string) {
	t.Helper()
	return faultPointsOf(t, timing, defaultSetup)
}

func defaultSetup(f func(w *simCluster)) func(w *simCluster) { return f }

// faultPointsOf is like faultPoints, for a simulated cluster with another setup.
func faultPointsOf(
	t *testing.T, timing qmptest.Timing, setup func(func(w *simCluster)) func(w *simCluster),
) (points []string) {
	t.Helper()
	inSimCluster(t, setup(func(w *simCluster) {
		w.qemus.SetTiming(timing)
		w.migrate(w.ctx)
		<-w.result
		time.Sleep(2 * time.Second)
		w.mu.Lock()
		defer w.mu.Unlock()
		seen := map[string]bool{}
		for _, p := range w.points {
			// The many polls of QEMU's counters are alike, so two of each are enough.
			if (strings.Contains(p, "query-migrate") || strings.Contains(p, "query-jobs")) &&
				!strings.HasSuffix(p, "#1") && !strings.HasSuffix(p, "#2") {
				continue
			}
			if !seen[p] {
				seen[p] = true
				points = append(points, p)
			}
		}
	}))
	return points
}

// sweep injects each fault at one point, spread evenly over the migration, and in the full tier at every point.
func sweep(
	t *testing.T, timing qmptest.Timing, faults []fault, points []string,
	setup func(func(w *simCluster)) func(w *simCluster),
) {
	t.Run("one point", func(t *testing.T) {
		injected := 0
		for i, f := range faults {
			if runWithFault(t, timing, f, points[i*len(points)/len(faults)], setup) {
				injected++
			}
		}
		if injected < len(faults)/2 {
			t.Errorf("only %d of %d faults were injected", injected, len(faults))
		}
	})
	t.Run("every point", func(t *testing.T) {
		testutil.Slow(t, "injects every fault at every point of a migration")
		for _, f := range faults {
			t.Run(f.name, func(t *testing.T) {
				injected := 0
				for _, p := range points {
					if runWithFault(t, timing, f, p, setup) {
						injected++
					}
				}
				if injected < len(points)*8/10 {
					t.Errorf("the fault was injected at only %d of %d points", injected, len(points))
				}
			})
		}
	})
}

// This injects every fault at every point of the protocol: each command and its response, before and after each
// transaction, each call to the target, and each step of QEMU. The guest must never run twice. In the end it runs on
// its owner, and nothing is left over.
func TestGuestRunsExactlyOnceUnderEveryFault(t *testing.T) {
	for order, timing := range timings() {
		points := faultPoints(t, timing)
		if len(points) < 25 {
			t.Fatalf("only %d points: %q", len(points), points)
		}
		t.Run(order, func(t *testing.T) { sweep(t, timing, faults(), points, defaultSetup) })
	}
}

func runWithFault(
	t *testing.T, timing qmptest.Timing, f fault, point string, setup func(func(w *simCluster)) func(w *simCluster),
) (injected bool) {
	t.Helper()
	inSimCluster(t, setup(func(w *simCluster) {
		w.qemus.SetTiming(timing)
		ctx, cancel := context.WithCancel(w.ctx)
		defer cancel()
		w.injectAt(point, func() { f.inject(w, cancel) })
		w.migrate(ctx)
		time.Sleep(60 * time.Second)
		select {
		case err := <-w.result:
			w.mu.Lock()
			injected = w.injected
			w.mu.Unlock()
			if err == nil && !slices.Equal(w.qemus.Running(), []string{nodeB}) && !f.reboots {
				t.Errorf("%s at %q: success was reported, and the guest runs on %q", f.name, point, w.qemus.Running())
			}
		default:
			t.Errorf("%s at %q: the migration did not end", f.name, point)
		}
		if err := w.verify(f.reboots); err != nil {
			t.Errorf("%s at %q: %v", f.name, point, err)
		}
		for _, wrong := range []string{
			"cannot resolve the migration: " + errExited.Error(), "QEMU on the target exited",
		} {
			if strings.Contains(f.name, "monitor") && w.logged(wrong) {
				t.Errorf("%s at %q: the log says %q", f.name, point, wrong)
			}
		}
	}))
	return injected
}

func TestCancellationIsReturnedToTheCaller(t *testing.T) {
	inSimCluster(t, func(w *simCluster) {
		ctx, cancel := context.WithCancel(w.ctx)
		w.injectAt("n1 migrating #1", cancel)
		w.migrate(ctx)
		err := <-w.result
		if !errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), "the guest stays on this node") {
			t.Errorf("got %v", err)
		}
		if got := w.qemus.Running(); !slices.Equal(got, []string{nodeA}) {
			t.Errorf("the guest runs on %q", got)
		}
	})
}

// The guest's configuration returns to a node that still has a process with old memory, which must not resume.

func TestSourceDoesNotResumeStaleMemory(t *testing.T) {
	inSimCluster(t, func(w *simCluster) {
		w.injectAt("n2 txn answer #1", func() {
			m := w.nodes[nodeA]
			m.currentAgent().kill()
			later(w, 3*time.Second, func() { powerOff(nodeB)(w, nil) })
			later(w, 20*time.Second, m.startAgent)
		})
		w.migrate(w.ctx)
		time.Sleep(time.Minute)
		if err := w.verify(true); err != nil {
			t.Error(err)
		}
		if got := w.qemus.Running(); !slices.Equal(got, []string{nodeA}) || w.booted() != 2 {
			t.Errorf("the guest runs on %q after %d boots", got, w.booted())
		}
	})
}

func TestTargetDoesNotResumeStaleMemory(t *testing.T) {
	for name, inject := range map[string]func(w *simCluster){
		"without a quorum": func(w *simCluster) {
			w.nodes[nodeB].store.SetQuorum(false)
			later(w, 40*time.Second, func() { w.nodes[nodeB].store.SetQuorum(true) })
		},
		"without its agent": func(w *simCluster) {
			w.nodes[nodeB].currentAgent().kill()
			later(w, 40*time.Second, w.nodes[nodeB].startAgent)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inSimCluster(t, func(w *simCluster) {
				w.injectAt("n1 received #1", func() {
					inject(w)
					later(w, 10*time.Second, func() { powerOff(nodeA)(w, nil) })
				})
				w.migrate(w.ctx)
				time.Sleep(time.Minute)
				if err := w.verify(true); err != nil {
					t.Error(err)
				}
				if got := w.qemus.Running(); !slices.Equal(got, []string{nodeB}) || w.booted() != 2 {
					t.Errorf("the guest runs on %q after %d boots", got, w.booted())
				}
			})
		})
	}
}

func TestNonConvergingMigrationRaisesDowntimeLimit(t *testing.T) {
	inSimCluster(t, func(w *simCluster) {
		w.qemus.SetTiming(qmptest.Timing{Round: 350 * time.Millisecond, Rounds: 3, Downtime: 350 * time.Millisecond})
		w.migrate(w.ctx)
		if err := <-w.result; err != nil {
			t.Error(err)
		}
		if !w.logged("raising the downtime limit to 500 ms") {
			t.Errorf("log: %q", w.lines)
		}
	})
}

func TestMigrationThatNeverConvergesIsAborted(t *testing.T) {
	inSimCluster(t, func(w *simCluster) {
		w.qemus.SetTiming(qmptest.Timing{Round: time.Second, Rounds: 3, Downtime: time.Minute})
		w.migrate(w.ctx)
		err := <-w.result
		if err == nil || !strings.Contains(err.Error(), "throttled by 95 %") {
			t.Errorf("got %v", err)
		}
		time.Sleep(3 * time.Second)
		if err := w.verify(false); err != nil {
			t.Error(err)
		}
		if got := w.qemus.Running(); !slices.Equal(got, []string{nodeA}) {
			t.Errorf("the guest runs on %q", got)
		}
	})
}

func TestWithoutAQuorumAMigrationIsRefusedWithinASecond(t *testing.T) {
	inSimCluster(t, func(w *simCluster) {
		w.nodes[nodeA].store.SetQuorum(false)
		began := time.Now()
		w.migrate(w.ctx)
		err := <-w.result
		if !errors.Is(err, store.ErrNoQuorum) || time.Since(began) > time.Second {
			t.Errorf("got %v after %s", err, time.Since(began))
		}
	})
}

func TestOnlyOneTaskMigratesAGuestAtATime(t *testing.T) {
	inSimCluster(t, func(w *simCluster) {
		a := w.nodes[nodeA].currentAgent()
		w.migrate(w.ctx)
		time.Sleep(30 * time.Millisecond)
		err := Source(w.ctx, SourceDeps{Deps: a.deps(), Peer: peer{w}}, Request{
			VMID: guest, Target: nodeB, Task: "UPID:2",
		})
		if !errors.Is(err, model.ErrBusy) {
			t.Errorf("a second migration: %v", err)
		}
		if err := <-w.result; err != nil {
			t.Error(err)
		}
	})
}

// A comparison with revision 0 matches a missing migration record, so the commit must never use it.
func TestCommitFailsWithoutMigrationRecord(t *testing.T) {
	inSimCluster(t, func(w *simCluster) {
		c := committer{
			TargetDeps: w.nodes[nodeB].currentAgent().targetDeps(), id: guest, local: LocalState{Task: "UPID:1"},
		}
		if err := c.load(w.ctx); !errors.Is(err, store.ErrConflict) {
			t.Errorf("load: %v", err)
		}
		c.conf, _ = w.managerStore.Get(w.ctx, model.GuestConfigKey(nodeA, guest), store.Linearizable)
		c.protectedKV, _ = w.managerStore.Get(w.ctx, model.ProtectedPrefix+guest.String(), store.Linearizable)
		c.intentKV.Key, c.intent.TargetEpoch = intentKey(guest), 1
		if err := c.sendCommit(w.ctx, store.Linearizable); !errors.Is(err, store.ErrConflict) {
			t.Errorf("try: %v", err)
		}
		if err := w.verify(false); err != nil {
			t.Error(err)
		}
	})
}

func TestFencedTargetCannotCommit(t *testing.T) {
	inSimCluster(t, func(w *simCluster) {
		d := w.nodes[nodeA].currentAgent().deps()
		_, rev, _, err := d.writeIntent(w.ctx, Request{VMID: guest, Target: nodeB, Task: "UPID:1"})
		if err != nil {
			t.Fatal(err)
		}
		n := LocalState{Role: migrate.RoleTarget, Task: "UPID:1", IntentRevision: rev}
		c := committer{TargetDeps: w.nodes[nodeB].currentAgent().targetDeps(), id: guest, local: n}
		if err := c.load(w.ctx); err != nil {
			t.Fatal(err)
		}
		_, live, err := c.epoch(w.ctx, nodeB, store.Linearizable)
		if err != nil {
			t.Fatal(err)
		}
		late, err := c.txn(live)
		if err != nil {
			t.Fatal(err)
		}
		w.put(model.LivePrefix+nodeB, model.Live{Epoch: 2, Fenced: true})
		if err := c.sendCommit(w.ctx, store.Linearizable); !errors.Is(err, errFenced) {
			t.Errorf("fenced: %v", err)
		}
		w.put(model.LivePrefix+nodeB, model.Live{Epoch: 2})
		if err := c.sendCommit(w.ctx, store.Linearizable); !errors.Is(err, errFenced) {
			t.Errorf("fenced and back: %v", err)
		}
		if _, err := c.Store.Txn(w.ctx, late); !errors.Is(err, store.ErrConflict) {
			t.Errorf("fenced between the read and the transaction: %v", err)
		}
		w.put(model.LivePrefix+nodeB, model.Live{Epoch: 1})
		c.Ready = func(context.Context, model.VMID) error { return errDead }
		if err := c.sendCommit(w.ctx, store.Linearizable); !errors.Is(err, errDead) {
			t.Errorf("without a lease: %v", err)
		}
		if err := d.deleteIntent(w.ctx, guest, rev); err != nil {
			t.Error(err)
		}
	})
}

func TestGuestProtectedDuringMigrationIsGuardedBeforeTheCommit(t *testing.T) {
	inSimCluster(t, func(w *simCluster) {
		d := w.nodes[nodeA].currentAgent().deps()
		_, rev, _, err := d.writeIntent(w.ctx, Request{VMID: guest, Target: nodeB, Task: "UPID:1"})
		if err != nil {
			t.Fatal(err)
		}
		protected := 0
		deps := w.nodes[nodeB].currentAgent().targetDeps()
		deps.Protect = func(context.Context, model.VMID) error { protected++; return nil }
		c := committer{TargetDeps: deps, id: guest, local: LocalState{Task: "UPID:1", IntentRevision: rev}}
		if err := c.attempt(w.ctx); err != nil || protected != 1 {
			t.Errorf("protected %d times, %v", protected, err)
		}
		kv, err := w.managerStore.Get(w.ctx, model.ProtectedPrefix+guest.String(), store.Local)
		if err != nil || string(kv.Value) != `{"node":"n2"}` {
			t.Errorf("the protection record is %s, %v", kv.Value, err)
		}
	})
}

func TestStateDirSavesLoadsAndRemoves(t *testing.T) {
	d := StateDir{Dir: t.TempDir()}
	if _, err := d.Load(guest); !errors.Is(err, model.ErrNotFound) {
		t.Errorf("before: %v", err)
	}
	want := LocalState{Role: migrate.RoleTarget, Task: "UPID:1", IntentRevision: 7, WasRunning: true}
	for range 2 {
		if err := d.Save(guest, want); err != nil {
			t.Error(err)
		}
	}
	got, err := d.Load(guest)
	if diff := cmp.Diff(want, got); err != nil || diff != "" {
		t.Errorf("%v\n%s", err, diff)
	}
	for range 2 {
		if err := d.Remove(guest); err != nil {
			t.Error(err)
		}
	}
	if _, err := d.Load(guest); !errors.Is(err, model.ErrNotFound) {
		t.Errorf("after: %v", err)
	}
}
