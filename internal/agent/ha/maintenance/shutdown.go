package maintenance

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/agent/ha/hacontrol"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// ShutdownDeps are the dependencies of [Shutdown].
type ShutdownDeps struct {
	Ctx       context.Context // the membership's: whatever is under way ends with it
	Mirror    *storecache.Mirror
	Node      string
	BootID    string // boot id
	Log       *slog.Logger
	Store     store.Store
	Worker    *hacontrol.Worker
	Processes *guest.Table
	Locks     *guest.Locks
	Tasks     *task.List
	Starter   *lifecycle.Starter
	Liveness  leaver
	// RefuseMigrations is told that nothing may come here from now on, or that it may again.
	RefuseMigrations func(bool)
	// Wake has the worker look.
	Wake func()
	// Power brings the machine down.
	Power func(ctx context.Context, reboot bool) error
	// ShuttingDown says whether the machine is on its way down. When it has not been for patience, the node serves again.
	ShuttingDown func(ctx context.Context) bool
	Timeout      time.Duration
	// Rank is a guest's place in the order in which guests start: those of the highest end first, and the next when they are gone.
	Rank func(id model.VMID) int64
	// Stop ends a guest's process.
	Stop func(ctx context.Context, id model.VMID, p *guest.Process, logf func(string, ...any)) error
	// StateFile is where an end that is under way is written down, for the next agent.
	StateFile string
}

// Shutdown is this node's orderly end: it says so in the store before anything stops, its guests leave or stop by the policy
// of datacenter.cfg, and then the node leaves, so that nobody need wait for its lease. An end of the agent alone is none: guests run on.
type Shutdown struct {
	ShutdownDeps

	mu   sync.Mutex
	upid string         // the task that ends the node, or has ended it; "" for none. guarded by mu
	todo endNote        // what that has still to do, as it is in noteFile; guarded by mu
	wg   sync.WaitGroup // the tasks too
}

// NewShutdown returns a new [Shutdown]. It starts nothing.
func NewShutdown(d ShutdownDeps) *Shutdown {
	return &Shutdown{ShutdownDeps: d}
}

// leaver has this node's liveness record say that it left in order; *liveness.Liveness is one.
type leaver interface {
	Leave(ctx context.Context) error
	Return()
}

const (
	// endPace is how often it is looked whether the guests are gone.
	endPace = 100 * time.Millisecond
	// endRetry is the pace of writing the first word while there is no quorum.
	endRetry = time.Second
	// leaveLimit bounds the last word: without it the others wait for the lease.
	leaveLimit = 10 * time.Second
	// RecoveryTimeout is how long a machine whose node has ended may do nothing: whoever drained it has begun to bring it down by then.
	RecoveryTimeout = 5 * time.Minute
	// standChecks is how often it is looked meanwhile.
	standChecks = 20
)

// EndNode ends this node in order, and then the machine. It returns when that has begun.
func (e *Shutdown) EndNode(ctx context.Context, reboot bool) error {
	_, err := e.begin(ctx, endNote{Ends: endOf(reboot), Machine: true})
	return err
}

// DrainNode ends this node in order and returns when the machine may go down, which the caller sees to. A second call waits for
// what the first has begun.
func (e *Shutdown) DrainNode(ctx context.Context, reboot bool) error {
	upid, err := e.begin(ctx, endNote{Ends: endOf(reboot)})
	if err != nil {
		return err
	}
	return e.Tasks.Wait(ctx, upid)
}

func endOf(reboot bool) ha.NodeEnd {
	if reboot {
		return ha.EndsReboot
	}
	return ha.EndsShutdown
}

// finish brings the machine down when the node is through with its end. If the end was taken back the task has seen to that.
func (e *Shutdown) finish(upid string, reboot bool) {
	if err := e.Tasks.Wait(e.Ctx, upid); err != nil {
		e.Log.Info("not powering off or rebooting: node shutdown did not complete", "reboot", reboot, "err", err)
		return
	}
	err := e.Power(e.Ctx, reboot)
	switch {
	case err == nil:
		e.told(upid)
	case e.Ctx.Err() == nil:
		e.Log.Error("cannot power off or reboot, returning the node to service", "reboot", reboot, "err", err)
		e.serveAgain(upid)
	}
}

// begin starts the task, or finds the one that was started, and has the machine go down after it if n says so.
func (e *Shutdown) begin(ctx context.Context, n endNote) (string, error) {
	n.BootID = e.BootID
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.upid == "" {
		if err := e.beginTask(ctx, n); err != nil {
			return "", err
		}
	} else if n.Machine {
		e.keep(n)
	}
	if upid := e.upid; n.Machine {
		e.wg.Go(func() { e.finish(upid, n.Ends == ha.EndsReboot) })
	}
	return e.upid, nil
}

// beginTask starts the task; e.mu is held.
func (e *Shutdown) beginTask(ctx context.Context, n endNote) error {
	typ := "nodeshutdown"
	if n.Ends == ha.EndsReboot {
		typ = "nodereboot"
	}
	e.keep(n)
	e.wg.Add(1)
	upid, err := e.Tasks.Start(ctx, typ, e.Node, func(ctx context.Context, t *task.Task) error {
		defer e.wg.Done()
		if n.Again {
			t.Logf("the agent restarted during node shutdown; resuming the shutdown")
		}
		return e.run(ctx, n.Ends, t)
	})
	if err != nil {
		e.wg.Done()
		e.strike()
		return err
	}
	e.upid = upid
	return nil
}

// run is the task. It ends with the membership as it does with the agent: nobody's worker says any more when the node may go.
func (e *Shutdown) run(ctx context.Context, end ha.NodeEnd, t *task.Task) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(e.Ctx, func() { cancel(qemumigrate.ErrAbandoned) })()
	err := e.drain(ctx, end, t)
	switch {
	case err == nil:
		e.drained(t.UPID())
		e.wg.Go(func() { e.stand(t.UPID()) })
	case errors.Is(context.Cause(ctx), qemumigrate.ErrAbandoned):
		return qemumigrate.ErrAbandoned // the agent ends, and perhaps the machine with it
	default:
		e.serveAgain(t.UPID()) // a person cancelled it
	}
	return err
}

// stand has a node that ended serve again when its machine stays up.
func (e *Shutdown) stand(upid string) {
	for idle := 0; idle < standChecks; idle++ {
		state.Sleep(e.Ctx, e.Timeout/standChecks)
		if e.Ctx.Err() != nil || !e.isEnd(upid) {
			return
		}
		if e.ShuttingDown(e.Ctx) {
			idle = 0
		}
	}
	e.Log.Error("host did not power off or reboot, returning the node to service", "after", e.Timeout)
	e.serveAgain(upid)
}

// isEnd: that task is what ended the node, and was not taken back.
func (e *Shutdown) isEnd(upid string) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.upid == upid
}

// drain is the orderly end.
func (e *Shutdown) drain(ctx context.Context, end ha.NodeEnd, t *task.Task) error {
	e.Log.Info("starting graceful node shutdown", "end", end)
	e.RefuseMigrations(true)
	e.Worker.SetAlone(false)
	rev, lonely := e.announce(ctx, end, t)
	e.giveUpCopies(ctx, t)
	ordinary := make(chan error, 1)
	e.wg.Go(func() {
		err := e.stopAll(ctx, t, e.ordinary)
		if err == nil { // an end that was taken back stops no protected guest
			e.Worker.SetAlone(true)
		}
		ordinary <- err
	})
	err := e.awaitWorker(ctx, rev, lonely, t)
	if err := errors.Join(err, <-ordinary); err != nil {
		return err
	}
	e.Starter.RefuseStarts(true)
	if err := e.stopAll(ctx, t, everyGuest); err != nil {
		return err
	}
	if lonely {
		t.Logf("no quorum; the other nodes will wait for this node's lease to expire")
		return nil
	}
	leave, cancel := context.WithTimeout(ctx, leaveLimit)
	defer cancel()
	if err := e.Liveness.Leave(leave); err != nil && ctx.Err() == nil {
		t.Logf("cannot notify the cluster that all guests have stopped (%v); it will wait for the lease to expire", err)
		return nil
	} else if err != nil {
		return err
	}
	t.Logf("all guests have stopped or migrated; cluster notified")
	return nil
}

// DiskCopies lists the types of tasks that copy guests' disks. A node's shutdown cancels them.
func DiskCopies() []string {
	return []string{"qmclone", "qmmove", "vzclone", "move_volume", "vzdump", "qmrestore", "vzrestore"}
}

// giveUpCopies cancels what copies disks: that may take hours, in which its guests are locked, and takes itself back.
func (e *Shutdown) giveUpCopies(ctx context.Context, t *task.Task) {
	copies := append(DiskCopies(), "verify", "vzmount", "vzfstrim")
	all, err := e.Tasks.ListTasks(ctx)
	for _, c := range all {
		if err != nil || c.End != 0 || !slices.Contains(copies, c.Type) {
			continue
		}
		what := c.Type
		if c.ID != "" {
			what += " of guest " + c.ID
		}
		t.Logf("canceling %s: node shutdown does not wait for disk copies", what)
		err = e.Tasks.CancelTask(ctx, c.UPID)
	}
	if err != nil {
		t.Logf("WARN: disk copies may delay the shutdown: %v", err)
	}
}

// announce writes how the node ends, and returns the revision. It is lonely if the lease ended before it could.
func (e *Shutdown) announce(ctx context.Context, end ha.NodeEnd, t *task.Task) (rev int64, lonely bool) {
	key := model.HANodePrefix + e.Node
	for ctx.Err() == nil {
		rec, err := e.Store.Get(ctx, key, store.Linearizable)
		if err == nil || errors.Is(err, store.ErrNotFound) {
			rev, err = e.Store.Txn(ctx, store.Txn{
				If:   []store.Cond{{Key: key, Revision: rec.ModRevision}},
				Then: []store.Op{store.Put(key, state.MustJSON(ha.NodeMode{Ends: end, BootID: e.BootID}))},
			})
		}
		if err == nil {
			t.Logf("%s: cluster notified", end)
			return rev, false
		}
		if e.Worker.MayLeave().Lonely {
			return 0, true
		}
		t.Logf("cannot notify the cluster yet: %v", err)
		e.Wake()
		state.Sleep(ctx, endRetry)
	}
	return 0, false
}

// awaitWorker returns when HA has nothing left to do here, by a view of rev or later.
func (e *Shutdown) awaitWorker(ctx context.Context, rev int64, lonely bool, t *task.Task) error {
	said := map[string]bool{"": true} // a guest that no node takes alternates between two reasons
	for ctx.Err() == nil {
		l := e.Worker.MayLeave()
		if l.May && (l.Revision >= rev || l.Lonely || lonely) {
			return nil // without a quorum no view of rev need ever come
		}
		if !said[l.Why] {
			t.Logf("waiting: %s", l.Why)
			said[l.Why] = true
		}
		e.Wake()
		state.Sleep(ctx, endPace)
	}
	return ctx.Err()
}

// ordinary says which guests are not HA's to stop: none while nobody knows, because the configuration cannot be read.
func (e *Shutdown) ordinary() func(model.VMID) bool {
	managed, err := e.Worker.Resources()
	return func(id model.VMID) bool { return err == nil && !managed(id) }
}

func everyGuest() func(model.VMID) bool { return func(model.VMID) bool { return true } }

// stopAll ends the guests of this node that which names, in the order of rank: each by a shutdown and, when that takes too long, hard.
// which is asked again at each look.
func (e *Shutdown) stopAll(ctx context.Context, t *task.Task, which func() func(model.VMID) bool) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	begun := map[model.VMID]bool{}
	for ctx.Err() == nil {
		concerned := which()
		for id := range e.Locks.Holders() { // a backup may have started since giveUpCopies
			e.Locks.Cancel(id, "node shutdown")
		}
		left := e.last(concerned)
		for id, p := range left {
			if begun[id] {
				continue
			}
			unlock, err := e.Locks.TryLock(id, "node shutdown")
			if err != nil {
				continue // what is being done with it comes first
			}
			begun[id] = true
			t.Logf("stopping guest %s", id)
			wg.Go(func() {
				defer unlock()
				if err := e.Stop(ctx, id, p, t.Logf); err != nil {
					t.Logf("guest %s: %v", id, err)
				}
			})
		}
		if len(left) == 0 && !e.starting(concerned) {
			return nil
		}
		state.Sleep(ctx, endPace)
	}
	return ctx.Err()
}

// last are the processes of the highest rank among those that are concerned.
func (e *Shutdown) last(concerned func(model.VMID) bool) map[model.VMID]*guest.Process {
	out, highest := map[model.VMID]*guest.Process{}, int64(-1)
	for id, p := range e.Processes.List() {
		if !concerned(id) {
			continue
		}
		switch rank := e.Rank(id); {
		case rank > highest:
			highest, out = rank, map[model.VMID]*guest.Process{id: p}
		case rank == highest:
			out[id] = p
		}
	}
	return out
}

// starting: something holds the lock of such a guest, and may be about to make a process.
func (e *Shutdown) starting(which func(model.VMID) bool) bool {
	for id := range e.Locks.Holders() {
		if which(id) {
			return true
		}
	}
	return false
}

// serveAgain takes the end by that task back, once: the node's record lives, guests may come, and the word is deleted. An end that begins
// meanwhile is another one.
func (e *Shutdown) serveAgain(upid string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.upid != upid {
		return
	}
	e.upid = ""
	e.strike()
	e.Starter.RefuseStarts(false)
	e.RefuseMigrations(false)
	e.Liveness.Return()
	e.wg.Go(e.forget)
}

// forget deletes what an earlier life, or an end that was taken back, said of how this node ends, as soon as the node is registered again:
// a node that left, and of which nothing says why, is one whose guests are taken. It tries until it can. The word of an end that
// has begun meanwhile stays.
func (e *Shutdown) forget() {
	key := model.HANodePrefix + e.Node
	for e.Ctx.Err() == nil {
		if !e.registered() {
			if !e.isEnd("") {
				return
			}
			state.Sleep(e.Ctx, endPace)
			continue
		}
		rec, err := storecache.Read[ha.NodeMode](e.Ctx, e.Store, key)
		// Whoever has written since then was seen by this look before it wrote, and whoever writes after it changes the revision.
		if err == nil && (rec.Revision == 0 || !e.isEnd("")) {
			return
		}
		if err == nil {
			_, err = e.Store.Txn(e.Ctx, store.Txn{If: []store.Cond{{Key: key, Revision: rec.Revision}}, Then: []store.Op{store.Delete(key)}})
		}
		if err == nil {
			return
		}
		state.Sleep(e.Ctx, endRetry)
	}
}

// registered says whether the node's record is of this boot, and not the one with which it left.
func (e *Shutdown) registered() bool {
	live, err := storecache.Read[model.Live](e.Ctx, e.Store, model.LivePrefix+e.Node)
	return err == nil && live.Value.BootID == e.BootID && !live.Value.Left && !live.Value.Fenced
}

// Wait returns when nothing of it runs any more; everything ends with the membership's context.
func (e *Shutdown) Wait() { e.wg.Wait() }

// PowerOff has systemd bring the machine down, or does it itself where there is none.
func PowerOff(ctx context.Context, reboot bool) error {
	verb := "poweroff"
	if reboot {
		verb = "reboot"
	}
	if _, err := os.Stat("/run/systemd/system"); errors.Is(err, fs.ErrNotExist) {
		return sys.EndMachine(reboot)
	}
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	if _, err := sys.Output(ctx, "systemctl", verb); err != nil {
		return fmt.Errorf("systemctl %s: %w", verb, err)
	}
	return nil
}

// MachineShuttingDown says whether systemd is bringing the machine down, in the words by which the unit sauh-drain tells. Where that cannot be
// asked, rather yes: a node that serves while its machine goes down is lost like one that crashed.
func MachineShuttingDown(ctx context.Context) bool {
	if _, err := os.Stat("/run/systemd/system"); errors.Is(err, fs.ErrNotExist) {
		return false // it would have gone at once
	}
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	jobs, err := sys.Output(ctx, "systemctl", "list-jobs", "--no-legend", "--plain")
	return err != nil || goingDown(string(jobs))
}

// goingDown: systemd's jobs end the machine.
func goingDown(jobs string) bool {
	return slices.ContainsFunc([]string{"reboot.target", "kexec.target", "poweroff.target", "halt.target"}, func(t string) bool { return strings.Contains(jobs, t) })
}
