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
	"sauh.dev/sauh/internal/host/wait"
)

// ShutdownDeps are the dependencies of [Shutdown].
type ShutdownDeps struct {
	Ctx       context.Context // cancelled when the node's cluster membership ends, which stops everything in progress
	Cache     *storecache.Cache
	Node      string
	BootID    string
	Log       *slog.Logger
	Store     store.Store
	Worker    *hacontrol.Worker
	Processes *guest.Table
	Locks     *guest.Locks
	Tasks     *task.List
	Starter   *lifecycle.Starter
	Liveness  leaver
	// RefuseMigrations sets whether incoming migrations are refused.
	RefuseMigrations func(bool)
	// Wake wakes the worker.
	Wake func()
	// Power powers off or reboots the machine.
	Power func(ctx context.Context, reboot bool) error
	// ShuttingDown reports whether the machine is going down. If that is false for Timeout after the drain, the node
	// returns to service.
	ShuttingDown func(ctx context.Context) bool
	Timeout      time.Duration
	// Rank is a guest's position in the start order. Guests are stopped rank by rank, highest first.
	Rank func(id model.VMID) int64
	// Stop stops a guest's process.
	Stop func(ctx context.Context, id model.VMID, p *guest.Process, logf func(string, ...any)) error
	// StateFile records a shutdown in progress, so that it survives a restart of the agent.
	StateFile string
}

// Shutdown shuts this node down gracefully. It announces the shutdown in the store (ha/node/<node>) before anything
// stops, and lets the guests migrate or stop according to the policy in datacenter.cfg. It then sets CleanShutdown in
// the node's liveness record (the store key that a node rewrites to renew its lease), so that no other node has to wait
// for its lease. Stopping only the agent is not a shutdown: the guests keep running.
type Shutdown struct {
	ShutdownDeps

	mu     sync.Mutex
	upid   string         // the running or finished shutdown task, or ""; guarded by mu
	record shutdownRecord // the content of StateFile; guarded by mu
	wg     sync.WaitGroup // includes the tasks
}

// NewShutdown returns a new [Shutdown]. It starts nothing.
func NewShutdown(d ShutdownDeps) *Shutdown {
	return &Shutdown{ShutdownDeps: d}
}

// leaver sets and clears CleanShutdown in this node's liveness record; *liveness.Liveness implements it.
type leaver interface {
	Leave(ctx context.Context) error
	Return()
}

const (
	// shutdownPollInterval is how often the remaining guests are checked.
	shutdownPollInterval = 100 * time.Millisecond
	// announceRetryInterval is the delay between writes of ha/node while there is no quorum.
	announceRetryInterval = time.Second
	// leaveTimeout bounds the write of CleanShutdown. If that fails, the other nodes wait for the lease to expire.
	leaveTimeout = 10 * time.Second
	// RecoveryTimeout is how long a drained node waits for its machine to begin going down before it returns to
	// service.
	RecoveryTimeout = 5 * time.Minute
	// powerChecks is how often the machine's state is checked during RecoveryTimeout.
	powerChecks = 20
)

// ShutdownNode shuts this node down gracefully, and then powers off or reboots the machine. It returns once that has
// begun.
func (e *Shutdown) ShutdownNode(ctx context.Context, reboot bool) error {
	_, err := e.begin(ctx, shutdownRecord{Kind: shutdownKind(reboot), Machine: true})
	return err
}

// DrainNode shuts this node down gracefully, and returns when the caller may bring the machine down. A second call
// waits for the same shutdown.
func (e *Shutdown) DrainNode(ctx context.Context, reboot bool) error {
	upid, err := e.begin(ctx, shutdownRecord{Kind: shutdownKind(reboot)})
	if err != nil {
		return err
	}
	return e.Tasks.Wait(ctx, upid)
}

func shutdownKind(reboot bool) ha.ShutdownKind {
	if reboot {
		return ha.NodeReboot
	}
	return ha.NodeShutdown
}

// finish powers off or reboots the machine after the shutdown task. If the task was cancelled, it has already returned
// the node to service.
func (e *Shutdown) finish(upid string, reboot bool) {
	if err := e.Tasks.Wait(e.Ctx, upid); err != nil {
		e.Log.Info("not powering off or rebooting: node shutdown did not complete", "reboot", reboot, "err", err)
		return
	}
	err := e.Power(e.Ctx, reboot)
	switch {
	case err == nil:
		e.powerRequested(upid)
	case e.Ctx.Err() == nil:
		e.Log.Error("cannot power off or reboot, returning the node to service", "reboot", reboot, "err", err)
		e.returnToService(upid)
	}
}

// begin starts the shutdown task unless there is one, and brings the machine down afterwards if n.Machine is set.
func (e *Shutdown) begin(ctx context.Context, n shutdownRecord) (string, error) {
	n.BootID = e.BootID
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.upid == "" {
		if err := e.beginTask(ctx, n); err != nil {
			return "", err
		}
	} else if n.Machine {
		e.saveRecord(n)
	}
	if upid := e.upid; n.Machine {
		e.wg.Go(func() { e.finish(upid, n.Kind == ha.NodeReboot) })
	}
	return e.upid, nil
}

// beginTask starts the task; e.mu is held.
func (e *Shutdown) beginTask(ctx context.Context, n shutdownRecord) error {
	typ := "nodeshutdown"
	if n.Kind == ha.NodeReboot {
		typ = "nodereboot"
	}
	e.saveRecord(n)
	e.wg.Add(1)
	upid, err := e.Tasks.Start(ctx, typ, e.Node, func(ctx context.Context, t *task.Task) error {
		defer e.wg.Done()
		if n.Resumed {
			t.Logf("the agent restarted during node shutdown; resuming the shutdown")
		}
		return e.run(ctx, n.Kind, t)
	})
	if err != nil {
		e.wg.Done()
		e.clearRecord()
		return err
	}
	e.upid = upid
	return nil
}

// run is the shutdown task. It is abandoned when the node leaves the cluster or the agent (the per-node daemon) exits,
// because the HA worker, which must allow the shutdown to proceed, then stops too.
func (e *Shutdown) run(ctx context.Context, kind ha.ShutdownKind, t *task.Task) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(e.Ctx, func() { cancel(qemumigrate.ErrAbandoned) })()
	err := e.drain(ctx, kind, t)
	switch {
	case err == nil:
		e.onDrained(t.UPID())
		e.wg.Go(func() { e.awaitPowerOff(t.UPID()) })
	case errors.Is(context.Cause(ctx), qemumigrate.ErrAbandoned):
		return qemumigrate.ErrAbandoned // the agent is exiting, and perhaps the machine too
	default:
		e.returnToService(t.UPID()) // a user cancelled it
	}
	return err
}

// awaitPowerOff returns a drained node to service if its machine stays up.
func (e *Shutdown) awaitPowerOff(upid string) {
	for idle := 0; idle < powerChecks; idle++ {
		if !wait.Sleep(e.Ctx, e.Timeout/powerChecks) || !e.isCurrent(upid) {
			return
		}
		if e.ShuttingDown(e.Ctx) {
			idle = 0
		}
	}
	e.Log.Error("host did not power off or reboot, returning the node to service", "after", e.Timeout)
	e.returnToService(upid)
}

// isCurrent reports whether upid is the current shutdown task; "" matches if there is none.
func (e *Shutdown) isCurrent(upid string) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.upid == upid
}

// drain runs the steps of the graceful shutdown.
func (e *Shutdown) drain(ctx context.Context, kind ha.ShutdownKind, t *task.Task) error {
	e.Log.Info("starting graceful node shutdown", "end", kind)
	e.RefuseMigrations(true)
	e.Worker.SetOthersStopped(false)
	rev, isolated := e.announce(ctx, kind, t)
	e.cancelDiskCopies(ctx, t)
	unmanaged := make(chan error, 1)
	e.wg.Go(func() {
		err := e.stopAll(ctx, t, e.unmanaged)
		if err == nil { // a cancelled shutdown stops no HA-managed guest
			e.Worker.SetOthersStopped(true)
		}
		unmanaged <- err
	})
	err := e.awaitWorker(ctx, rev, isolated, t)
	if err := errors.Join(err, <-unmanaged); err != nil {
		return err
	}
	e.Starter.RefuseStarts(true)
	if err := e.stopAll(ctx, t, everyGuest); err != nil {
		return err
	}
	if isolated {
		t.Logf("no quorum; the other nodes will wait for this node's lease to expire")
		return nil
	}
	leave, cancel := context.WithTimeout(ctx, leaveTimeout)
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

// DiskCopyTaskTypes lists the types of tasks that copy guests' disks. A node's shutdown cancels them.
func DiskCopyTaskTypes() []string {
	return []string{"qmclone", "qmmove", "vzclone", "move_volume", "vzdump", "qmrestore", "vzrestore"}
}

// cancelDiskCopies cancels the tasks that copy disks. They can lock their guests for hours, and roll back when
// cancelled.
func (e *Shutdown) cancelDiskCopies(ctx context.Context, t *task.Task) {
	copies := append(DiskCopyTaskTypes(), "verify", "vzmount", "vzfstrim")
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

// announce writes ha/node and returns the revision. isolated means that the lease expired before that succeeded.
func (e *Shutdown) announce(ctx context.Context, kind ha.ShutdownKind, t *task.Task) (rev int64, isolated bool) {
	key := model.HANodePrefix + e.Node
	for ctx.Err() == nil {
		rec, err := e.Store.Get(ctx, key, store.Linearizable)
		if err == nil || errors.Is(err, store.ErrNotFound) {
			rev, err = e.Store.Txn(ctx, store.Txn{
				If:   []store.Cond{{Key: key, Revision: rec.ModRevision}},
				Then: []store.Op{store.Put(key, state.MustJSON(ha.NodeMode{Shutdown: kind, BootID: e.BootID}))},
			})
		}
		if err == nil {
			t.Logf("%s: cluster notified", kind)
			return rev, false
		}
		if e.Worker.MayLeave().Isolated {
			return 0, true
		}
		t.Logf("cannot notify the cluster yet: %v", err)
		e.Wake()
		wait.Sleep(ctx, announceRetryInterval)
	}
	return 0, false
}

// awaitWorker waits until the worker allows the node to leave, based on a view of rev or later.
func (e *Shutdown) awaitWorker(ctx context.Context, rev int64, isolated bool, t *task.Task) error {
	logged := map[string]bool{"": true} // log each reason once: a guest that no node accepts alternates between two
	for ctx.Err() == nil {
		l := e.Worker.MayLeave()
		if l.Allowed && (l.Revision >= rev || l.Isolated || isolated) {
			return nil // without quorum, a view of rev may never arrive
		}
		if !logged[l.Why] {
			t.Logf("waiting: %s", l.Why)
			logged[l.Why] = true
		}
		e.Wake()
		wait.Sleep(ctx, shutdownPollInterval)
	}
	return ctx.Err()
}

// unmanaged returns a predicate for the guests outside HA. It matches none if the configuration is unreadable.
func (e *Shutdown) unmanaged() func(model.VMID) bool {
	managed, err := e.Worker.Resources()
	return func(id model.VMID) bool { return err == nil && !managed(id) }
}

func everyGuest() func(model.VMID) bool { return func(model.VMID) bool { return true } }

// stopAll stops the selected guests in rank order. Each is shut down, and forced off after a timeout. newFilter is
// called on each poll, and returns the predicate that selects the guests.
func (e *Shutdown) stopAll(ctx context.Context, t *task.Task, newFilter func() func(model.VMID) bool) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	stopping := map[model.VMID]bool{}
	for ctx.Err() == nil {
		selected := newFilter()
		for id := range e.Locks.Holders() { // a backup may have started since cancelDiskCopies
			e.Locks.Cancel(id, "node shutdown")
		}
		next := e.nextToStop(selected)
		for id, p := range next {
			if stopping[id] {
				continue
			}
			unlock, err := e.Locks.TryLock(id, "node shutdown")
			if err != nil {
				continue // retry when the other operation has finished
			}
			stopping[id] = true
			t.Logf("stopping guest %s", id)
			wg.Go(func() {
				defer unlock()
				if err := e.Stop(ctx, id, p, t.Logf); err != nil {
					t.Logf("guest %s: %v", id, err)
				}
			})
		}
		if len(next) == 0 && !e.mayBeStarting(selected) {
			return nil
		}
		wait.Sleep(ctx, shutdownPollInterval)
	}
	return ctx.Err()
}

// nextToStop returns the selected processes of the highest rank.
func (e *Shutdown) nextToStop(selected func(model.VMID) bool) map[model.VMID]*guest.Process {
	out, highest := map[model.VMID]*guest.Process{}, int64(-1)
	for id, p := range e.Processes.List() {
		if !selected(id) {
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

// mayBeStarting reports whether a selected guest is locked, and so may be about to get a process.
func (e *Shutdown) mayBeStarting(selected func(model.VMID) bool) bool {
	for id := range e.Locks.Holders() {
		if selected(id) {
			return true
		}
	}
	return false
}

// returnToService undoes the shutdown of the task upid, at most once: it clears CleanShutdown, accepts guests again and
// deletes ha/node. A later shutdown is not affected.
func (e *Shutdown) returnToService(upid string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.upid != upid {
		return
	}
	e.upid = ""
	e.clearRecord()
	e.Starter.RefuseStarts(false)
	e.RefuseMigrations(false)
	e.Liveness.Return()
	e.wg.Go(e.retractAnnouncement)
}

// retractAnnouncement deletes the ha/node record of a shutdown that was cancelled or predates this agent, and retries
// until it succeeds. It first waits until the node has registered again, because HA immediately recovers the guests of
// a node that has CleanShutdown set and no such record. The record of a newer shutdown stays.
func (e *Shutdown) retractAnnouncement() {
	key := model.HANodePrefix + e.Node
	for e.Ctx.Err() == nil {
		if !e.registered() {
			if !e.isCurrent("") {
				return
			}
			wait.Sleep(e.Ctx, shutdownPollInterval)
			continue
		}
		rec, err := storecache.Read[ha.NodeMode](e.Ctx, e.Store, key)
		// A shutdown sets upid before it writes. So one that wrote before the read is seen here, and a later write
		// changes the revision.
		if err == nil && (rec.Revision == 0 || !e.isCurrent("")) {
			return
		}
		if err == nil {
			_, err = e.Store.Txn(e.Ctx, store.Txn{
				If: []store.Cond{{Key: key, Revision: rec.Revision}}, Then: []store.Op{store.Delete(key)},
			})
		}
		if err == nil {
			return
		}
		wait.Sleep(e.Ctx, announceRetryInterval)
	}
}

// registered reports whether the node's liveness record is from this boot, and says neither shut down nor fenced.
func (e *Shutdown) registered() bool {
	live, err := storecache.Read[model.Live](e.Ctx, e.Store, model.LivePrefix+e.Node)
	return err == nil && live.Value.BootID == e.BootID && !live.Value.CleanShutdown && !live.Value.Fenced
}

// Wait waits for all goroutines, which exit when the membership's context is done.
func (e *Shutdown) Wait() { e.wg.Wait() }

// PowerOff powers off or reboots the machine through systemd, or directly if there is none.
func PowerOff(ctx context.Context, reboot bool) error {
	verb := "poweroff"
	if reboot {
		verb = "reboot"
	}
	if _, err := os.Stat("/run/systemd/system"); errors.Is(err, fs.ErrNotExist) {
		return sys.ShutDownMachine(reboot)
	}
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	if _, err := sys.Output(ctx, "systemctl", verb); err != nil {
		return fmt.Errorf("systemctl %s: %w", verb, err)
	}
	return nil
}

// MachineShuttingDown reports whether systemd is bringing the machine down, by the same test as the unit sauh-drain. If
// systemd cannot be queried it returns true, because a node that is in service while its machine goes down fails like
// one that crashed.
func MachineShuttingDown(ctx context.Context) bool {
	if _, err := os.Stat("/run/systemd/system"); errors.Is(err, fs.ErrNotExist) {
		return false // without systemd, the machine would have gone down at once
	}
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	jobs, err := sys.Output(ctx, "systemctl", "list-jobs", "--no-legend", "--plain")
	return err != nil || goingDown(string(jobs))
}

// goingDown reports whether systemd's jobs include a power-off or reboot.
func goingDown(jobs string) bool {
	return slices.ContainsFunc([]string{"reboot.target", "kexec.target", "poweroff.target", "halt.target"},
		func(t string) bool { return strings.Contains(jobs, t) })
}
