package lifecycle

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// bootStorageTimeout is how long guests wait for their storages. After a power failure, Ceph or a NAS can take minutes
// longer to start than this node.
const bootStorageTimeout = 30 * time.Minute

// maxStarts limits the attempts to start a guest, each of which runs its hook script.
const maxStarts = 10

// isTransient reports whether a start failed for a reason that goes away by itself after an outage. That includes a
// locked image, because an NFS server keeps this node's earlier locks for a while.
func isTransient(err error) bool {
	_, notReady := errors.AsType[*guest.NotReadyError](err)
	_, locked := errors.AsType[*guest.LockedError](err)
	return notReady || locked || errors.Is(err, storage.ErrUnreachable) || errors.Is(err, model.ErrNoQuorum)
}

// bootWait lists the guests that have yet to start. It outlasts a restart of the agent (the per-node daemon), but not a
// reboot.
type bootWait struct {
	Guests []model.VMID `json:"guests"`
	// Until is the deadline, as the time since the machine booted.
	Until time.Duration `json:"until"`
}

func (o *Power) waitingFile() string { return filepath.Join(o.Paths.Run, "boot-waiting.json") }

func (o *Power) loadWaiting() (w bootWait) {
	if data, err := os.ReadFile(o.waitingFile()); err != nil || json.Unmarshal(data, &w) != nil {
		return bootWait{}
	}
	return w
}

func (o *Power) saveWaiting(w bootWait) {
	if err := sys.WriteFile(o.waitingFile(), state.MustJSON(w)); err != nil {
		o.Log.Warn("cannot record which guests have yet to start", "err", err)
	}
}

// startAllAtBoot starts guests in order, and returns those whose start should be retried.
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
func (o *Power) startWhenStoragesReturn(ctx context.Context, w bootWait) {
	began, repeats := time.Now(), map[model.VMID]int{}
	for pause := time.Second; len(w.Guests) > 0; pause = min(2*pause, 15*time.Second) {
		if state.SleepAfterAttempt(ctx, began, pause, o.Storages.Timeout()); ctx.Err() != nil {
			return
		}
		if began = time.Now(); sys.BootTime() > w.Until {
			o.Log.Warn("storages are still unreachable; start these guests with `sauh vm start`", "guests", w.Guests)
			return
		}
		all, err := o.Resources.List()
		if err != nil || !o.Quorate() {
			continue
		}
		files := slices.DeleteFunc(bootOrder(o.Files.List(), o.Node, o.managedStates(all)), func(f state.Guest) bool {
			return !slices.Contains(w.Guests, f.ID) || o.hasRun(f.ID) || repeats[f.ID] == maxStarts-1
		})
		ready, others := o.withReachableStorages(ctx, files)
		for _, f := range ready {
			repeats[f.ID]++
		}
		if w.Guests = append(others, o.startAllAtBoot(ctx, ready)...); ctx.Err() == nil {
			o.saveWaiting(w)
		}
	}
}

// hasRun reports whether the guest is running, or was started by this agent.
func (o *Power) hasRun(id model.VMID) bool {
	_, launched := o.Starter.launched.Load(id)
	return launched || o.Processes.Get(id) != nil
}

// withReachableStorages splits guests by whether all their storages respond, so that waiting does not fill the task
// list with failed starts. It queries each storage once.
func (o *Power) withReachableStorages(
	ctx context.Context, files []state.Guest,
) (ready []state.Guest, others []model.VMID) {
	set, _ := o.Storages.Cached() // a start reports an invalid storage.cfg
	results := map[string]error{}
	isUnreachable := func(name string) bool {
		if _, queried := results[name]; !queried {
			ctx, cancel := context.WithTimeout(ctx, set.Timeout())
			defer cancel()
			d, err := set.Driver(name)
			if err == nil {
				_, err = d.Capacity(ctx)
			}
			results[name] = err
		}
		return errors.Is(results[name], storage.ErrUnreachable)
	}
	for _, f := range files {
		if slices.ContainsFunc(set.NamesOf(f.Config.Disks()), isUnreachable) {
			others = append(others, f.ID)
		} else {
			ready = append(ready, f)
		}
	}
	return ready, others
}
