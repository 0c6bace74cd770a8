package lifecycle

import (
	"cmp"
	"context"
	"math"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
)

// StartOnBoot starts this node's guests with `onboot: 1`, once per boot of the machine, as soon as there is quorum. It
// follows their startup options, and leaves HA resources to the HA worker.
func (o *Power) StartOnBoot(ctx context.Context) {
	mark := filepath.Join(o.Paths.Run, "booted") // a reboot empties the directory
	if _, err := os.Stat(mark); err == nil {
		o.startWhenStoragesReturn(ctx, o.loadWaiting())
		return
	}
	all, err := o.Resources.List()
	for !o.Quorate() || err != nil { // until ha/resources.cfg can be read, HA resources would look like ordinary guests
		if !wait.Sleep(ctx, time.Second) {
			return
		}
		all, err = o.Resources.List()
	}
	waiting := bootWait{Guests: o.startAllAtBoot(ctx, bootOrder(o.Files.List(), o.Node, o.managedStates(all)))}
	if ctx.Err() != nil {
		return // the agent (the per-node daemon) is stopping, and continues after its restart
	}
	waiting.Until = sys.BootTime() + bootStorageTimeout
	o.saveWaiting(waiting)
	if err := sys.WriteFile(mark, []byte(o.BootID+"\n")); err != nil {
		o.Log.Warn("cannot record that guests were started at boot", "err", err)
	}
	o.startWhenStoragesReturn(ctx, waiting)
}

// bootOrder returns a node's guests that start at boot, sorted by startup order (those without one last) and then by
// ID.
func bootOrder(files []state.Guest, node string, managed map[model.VMID]pveconf.HAState) []state.Guest {
	var out []state.Guest
	for _, f := range files {
		if _, ha := managed[f.ID]; f.Node == node && !ha && f.Config.OnBoot() && !f.Config.Template() {
			out = append(out, f)
		}
	}
	slices.SortFunc(out, func(a, b state.Guest) int {
		return cmp.Or(cmp.Compare(startRank(a.Config), startRank(b.Config)), cmp.Compare(a.ID, b.ID))
	})
	return out
}

// startRank returns a guest's position in the start order. Guests are stopped in reverse.
func startRank(conf *pveconf.Guest) int64 {
	if s, ok := conf.Startup(); ok && s.Order >= 0 {
		return s.Order
	}
	return math.MaxInt64
}

// startInOrder starts guests with the same order concurrently, except that a guest with an up delay holds back the
// following ones. start must return once the guest is running or has failed to start.
func startInOrder(ctx context.Context, files []state.Guest, start func(context.Context, model.VMID)) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for i, f := range files {
		if i > 0 && startRank(files[i-1].Config) != startRank(f.Config) {
			wg.Wait()
		}
		if ctx.Err() != nil {
			return
		}
		s, _ := f.Config.Startup()
		if s.UpSeconds <= 0 {
			wg.Go(func() { start(ctx, f.ID) })
			continue
		}
		start(ctx, f.ID)
		if i < len(files)-1 {
			wait.Sleep(ctx, time.Duration(s.UpSeconds)*time.Second)
		}
	}
}

// startAtBoot starts a guest and waits for the result. It reports whether the start should be retried.
func (o *Power) startAtBoot(ctx context.Context, id model.VMID) bool {
	if o.hasRun(id) {
		return false
	}
	var retry atomic.Bool
	upid, err := o.Tasks.Start(ctx, o.Files.Kind(id).TaskType("start"), id, "start at boot", func(
		ctx context.Context, t *task.Task,
	) error {
		err := o.Starter.Start(ctx, Request{ID: id, Log: t.Logf})
		if retry.Store(isTransient(err)); retry.Load() {
			t.Logf("a start at boot is tried up to %d times within %.0f minutes",
				maxStarts, bootStorageTimeout.Minutes())
		}
		return err
	})
	if err == nil {
		err = o.Tasks.List.Wait(ctx, upid)
	} else {
		retry.Store(true) // another task has the guest's lock
	}
	if err != nil && ctx.Err() == nil {
		o.Log.Warn("cannot start guest at boot", "vmid", id, "err", err)
	}
	return retry.Load()
}

// nodeShutdownTimeout is the time that a guest has to shut down with its node, unless its startup option sets one. The
// value is Proxmox VE's.
const nodeShutdownTimeout = 3 * time.Minute

// StopForShutdown shuts a guest down because its node is shutting down, and stops it hard after the timeout.
func (o *Power) StopForShutdown(ctx context.Context, id model.VMID, p *guest.Process, logf func(string, ...any)) error {
	o.Hooks.PreStop(ctx, id, logf)
	if err := p.StopForHA(ctx, ha.Stop{VMID: id, Timeout: o.shutdownTimeout(id, 0, nodeShutdownTimeout)},
		logf); err != nil {
		return err
	}
	return p.WaitCleaned(ctx)
}

// StartRank returns the startRank of a local guest. A guest without a configuration is stopped first.
func (o *Power) StartRank(id model.VMID) int64 {
	f, err := o.Files.Own(id)
	if err != nil {
		return math.MaxInt64
	}
	return startRank(f.Config)
}

// managedStates returns the requested states of the guests that HA starts.
func (o *Power) managedStates(all []pveconf.HAResource) map[model.VMID]pveconf.HAState {
	return guest.StatesOf(state.WithoutStaleResources(o.Cache.Snapshot(), all))
}
