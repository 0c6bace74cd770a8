package lifecycle

import (
	"cmp"
	"context"
	"errors"
	"math"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/guest"
	"sauh.dev/sauh/internal/agent/state"
	"sauh.dev/sauh/internal/agent/task"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// StartOnBoot starts this node's guests with onboot 1 once after each boot of the machine, as soon as there is a
// quorum, in the order of their lines startup. HA resources are the worker's.
func (o *Power) StartOnBoot(ctx context.Context) {
	mark := filepath.Join(o.Paths.Run, "booted") // a boot empties the directory
	if _, err := os.Stat(mark); err == nil {
		return
	}
	all, err := o.Resources.List()
	for !o.Quorate() || err != nil { // without its file HA resources would look like any guest
		if state.Sleep(ctx, time.Second); ctx.Err() != nil {
			return
		}
		all, err = o.Resources.List()
	}
	waiting := o.startAllAtBoot(ctx, bootOrder(o.Files.List(), o.Node, guest.StatesOf(all)))
	if ctx.Err() != nil {
		return // the next agent goes on
	}
	if err := sys.WriteFile(mark, []byte(o.BootID+"\n")); err != nil {
		o.Log.Warn("cannot record that guests were started at boot", "err", err)
	}
	o.startWhenStoragesReturn(ctx, waiting)
}

// bootPatience is how long guests wait for their storages. After a power failure, Ceph or a NAS can take minutes longer
// to start than this node.
const bootPatience = 30 * time.Minute

// startAllAtBoot returns the guests that did not start because a storage is unreachable.
func (o *Power) startAllAtBoot(ctx context.Context, files []state.Guest) (waiting []model.VMID) {
	var mu sync.Mutex
	startInOrder(ctx, files, func(ctx context.Context, id model.VMID) {
		if o.startAtBoot(ctx, id) {
			mu.Lock()
			defer mu.Unlock()
			waiting = append(waiting, id)
		}
	})
	return waiting
}

// startWhenStoragesReturn starts waiting guests in their order. It skips those that a user has meanwhile started,
// migrated, added to HA or set not to start at boot.
func (o *Power) startWhenStoragesReturn(ctx context.Context, waiting []model.VMID) {
	began := time.Now()
	deadline := began.Add(bootPatience)
	for pause := time.Second; len(waiting) > 0; pause = min(2*pause, 15*time.Second) {
		if state.Rest(ctx, began, pause, o.Storages.Timeout()); ctx.Err() != nil {
			return
		}
		if began = time.Now(); began.After(deadline) {
			o.Log.Warn("storages are still unreachable; start these guests with `sauh vm start`", "guests", waiting)
			return
		}
		all, err := o.Resources.List()
		if err != nil || !o.Quorate() {
			continue
		}
		files := slices.DeleteFunc(bootOrder(o.Files.List(), o.Node, guest.StatesOf(all)), func(f state.Guest) bool {
			return !slices.Contains(waiting, f.ID) || o.Processes.Get(f.ID) != nil
		})
		var ready []state.Guest
		ready, waiting = o.withReachableStorages(ctx, files)
		waiting = append(waiting, o.startAllAtBoot(ctx, ready)...)
	}
}

// withReachableStorages asks each storage once, so that waiting does not fill the task list with failed starts.
func (o *Power) withReachableStorages(ctx context.Context, files []state.Guest) (ready []state.Guest, others []model.VMID) {
	set, _ := o.Storages.Cached() // a start reports an invalid storage.cfg
	answers := map[string]error{}
	away := func(name string) bool {
		if _, asked := answers[name]; !asked {
			ctx, cancel := context.WithTimeout(ctx, set.Timeout())
			defer cancel()
			d, err := set.Driver(name)
			if err == nil {
				_, err = d.Capacity(ctx)
			}
			answers[name] = err
		}
		return errors.Is(answers[name], storage.ErrAway)
	}
	for _, f := range files {
		if slices.ContainsFunc(set.NamesOf(f.Config.Disks()), away) {
			others = append(others, f.ID)
		} else {
			ready = append(ready, f)
		}
	}
	return ready, others
}

// bootOrder lists a node's guests that start at its boot: by order, those without one last, and then by number.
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

// startRank is a guest's place in the order in which guests start; they end the other way round.
func startRank(conf *pveconf.Guest) int64 {
	if s, ok := conf.Startup(); ok && s.Order >= 0 {
		return s.Order
	}
	return math.MaxInt64
}

// startInOrder starts guests of one order at the same time, but for those that say how long the next one waits for them. start returns when
// the guest runs, or does not start.
func startInOrder(ctx context.Context, files []state.Guest, start func(context.Context, model.VMID)) {
	var under sync.WaitGroup
	defer under.Wait()
	for i, f := range files {
		if i > 0 && startRank(files[i-1].Config) != startRank(f.Config) {
			under.Wait()
		}
		if ctx.Err() != nil {
			return
		}
		s, _ := f.Config.Startup()
		if s.UpSeconds <= 0 {
			under.Go(func() { start(ctx, f.ID) })
			continue
		}
		start(ctx, f.ID)
		if i < len(files)-1 {
			state.Sleep(ctx, time.Duration(s.UpSeconds)*time.Second)
		}
	}
}

// startAtBoot returns when the guest runs, or does not start. It reports whether an unreachable storage was the reason.
func (o *Power) startAtBoot(ctx context.Context, id model.VMID) bool {
	if o.Processes.Get(id) != nil {
		return false
	}
	var away atomic.Bool
	upid, err := o.Tasks.Start(ctx, "qmstart", id, "start at boot", func(ctx context.Context, t *task.Task) error {
		err := o.Starter.Start(ctx, Request{ID: id, Log: t.Logf})
		if away.Store(errors.Is(err, storage.ErrAway)); away.Load() {
			t.Logf("the guest starts automatically if the storage returns within %.0f minutes of the boot", bootPatience.Minutes())
		}
		return err
	})
	if err == nil {
		err = o.Tasks.List.Wait(ctx, upid)
	}
	if err != nil && ctx.Err() == nil {
		o.Log.Warn("cannot start guest at boot", "vmid", id, "err", err)
	}
	return away.Load()
}

// endPatience is how long a guest has to shut down when its node ends, if its line startup does not say, as in Proxmox VE.
const endPatience = 3 * time.Minute

// StopForShutdown ends a guest because its node does: by a shutdown and, when that takes too long, hard.
func (o *Power) StopForShutdown(ctx context.Context, id model.VMID, p *guest.Process, logf func(string, ...any)) error {
	o.Hooks.PreStop(ctx, id, logf)
	if err := p.StopForHA(ctx, ha.Stop{VMID: id, Timeout: o.patienceFor(id, 0, endPatience)}, logf); err != nil {
		return err
	}
	return p.WaitCleaned(ctx)
}

// StartRank is startRank of a guest of this node; one without a file goes first when guests end.
func (o *Power) StartRank(id model.VMID) int64 {
	f, err := o.Files.Own(id)
	if err != nil {
		return math.MaxInt64
	}
	return startRank(f.Config)
}
