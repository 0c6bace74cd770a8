package migration

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// LeftoversDeps are the dependencies of [Leftovers].
type LeftoversDeps struct {
	Dir, Node string
	Log       *slog.Logger
	Store     store.Store
	Storages  *storages.Service
	Locks     *guest.Locks
}

// Leftovers are volumes of storages that only this node has, and of which there are two while their guest moves: the source notes its own before
// a move, and unused ones after it (leave), the target those that it makes. One rule holds for both, whatever ended when: such a volume is its guest's as long as the guest's file is under this
// node's path and names it. Otherwise nobody can ever use it, and it is deleted, or becomes a copy again if it was noted with the moment of one (leftCopy). What the guest went on without when this node was lost is kept. While a migration is under way nothing is decided.
//
// The notes are files that outlast a boot.
type Leftovers struct {
	LeftoversDeps

	mu sync.Mutex // held while a note is read and written
	// guests are read-locked while a volume arrives, and locked by clear.
	guests map[model.VMID]*sync.RWMutex
	// final names the content with which volumes have left, by "VOLUME@MOMENT". A later agent does not know it, because a
	// crash may have cost the volume its last writes.
	final map[string]storage.Mark
	// moving are the guests whose migration this agent has noted and not yet seen end. The modification time of a file of
	// notes says when that was last so; a volume that was written later has a user's data.
	moving map[model.VMID]bool
}

var errReceiving = model.Errorf(storage.ErrInUse, "a volume of the guest is still being received")

// NewLeftovers returns a new [Leftovers]. It starts nothing.
func NewLeftovers(d LeftoversDeps) *Leftovers {
	return &Leftovers{
		LeftoversDeps: d, guests: map[model.VMID]*sync.RWMutex{}, final: map[string]storage.Mark{},
		moving: map[model.VMID]bool{},
	}
}

func (l *Leftovers) guest(id model.VMID) *sync.RWMutex {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.guests[id] == nil {
		l.guests[id] = new(sync.RWMutex)
	}
	return l.guests[id]
}

// receiving keeps clear from a guest's volumes until done is called. The clear of a failed migration would otherwise
// act on a volume of the next attempt, which has the same name.
func (l *Leftovers) receiving(id model.VMID) (done func()) {
	g := l.guest(id)
	g.RLock()
	return g.RUnlock
}

// leftAt says that a noted volume has the content of a mark, and can be a replica if its guest has left with it.
func (l *Leftovers) leftAt(noted string, at storage.Mark) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.final[noted] = at
}

// remove forgets a note.
func (l *Leftovers) remove(id model.VMID, noted string) error {
	defer l.keepTime(id)()
	return l.edit(id, func(all []string) []string {
		volume, moment := splitLeft(noted)
		delete(l.final, volume+"@"+moment)
		return slices.DeleteFunc(all, func(v string) bool { return v == noted })
	})
}

func (l *Leftovers) file(id model.VMID) string { return filepath.Join(l.Dir, id.String()+".json") }

// volumes are those noted for a guest.
func (l *Leftovers) volumes(id model.VMID) (all []string, err error) {
	text, err := os.ReadFile(l.file(id))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err == nil {
		err = json.Unmarshal(text, &all)
	}
	if err != nil {
		return nil, fmt.Errorf("find leftover volumes of guest %s: %w", id, err)
	}
	return all, nil
}

// add notes a volume. The caller holds the guest's lock, or has called receiving.
func (l *Leftovers) add(id model.VMID, volume string) error {
	return l.edit(id, func(all []string) []string {
		if l.moving[id] = true; slices.Contains(all, volume) {
			return all
		}
		return append(all, volume)
	})
}

// replace puts a note in the place of another, in one write.
func (l *Leftovers) replace(id model.VMID, old, noted string) error {
	return l.edit(id, func(all []string) []string {
		l.moving[id] = true
		return append(slices.DeleteFunc(all, func(v string) bool { return v == old || v == noted }), noted)
	})
}

func (l *Leftovers) edit(id model.VMID, f func([]string) []string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	all, err := l.volumes(id)
	if err != nil {
		return err
	}
	if all = f(all); len(all) == 0 {
		if err := os.Remove(l.file(id)); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	return sys.WriteFile(l.file(id), state.MustJSON(all))
}

// clear deletes what a guest has left here, and forgets what it still has. The caller holds the guest's lock.
func (l *Leftovers) clear(ctx context.Context, id model.VMID, logf func(string, ...any)) error {
	g := l.guest(id)
	if !g.TryLock() {
		return errReceiving
	}
	defer g.Unlock()
	all, err := l.volumes(id)
	if err != nil || len(all) == 0 {
		return err
	}
	unlimited := context.WithoutCancel(ctx)
	ctx, cancel := context.WithTimeout(unlimited, l.Storages.Timeout())
	defer cancel()
	if _, err := l.Store.Get(ctx, model.IntentPrefix+id.String(), store.Linearizable); !errors.Is(err, store.ErrNotFound) {
		return err // it is moving
	}
	l.markActive(id, false)
	conf, err := state.GuestEditor{Node: l.Node, Store: l.Store}.Read(ctx, id)
	if err != nil && !errors.Is(err, model.ErrNotFound) {
		return err
	}
	lost, err := storecache.Read[model.Failover](ctx, l.Store, model.FailoverKey(id, l.Node))
	if err != nil {
		return err
	}
	left, err := storecache.Read[map[string]string](ctx, l.Store, model.LeftKey(id, l.Node))
	if err != nil {
		return err
	}
	var errs []error
	for _, noted := range all {
		volume, _ := splitLeft(noted)
		// The guest did not take it along but went on from a copy when this node was lost: it has more than any other, and failover.Service.setAside keeps it.
		newest := conf == nil && (!lost.Value.Settled && slices.Contains(lost.Value.Volumes, volume) || isLeft(lost.Value.Left, volume) || isLeft(left.Value, volume))
		if newest {
			logf("keeping %s: it contains writes that the guest's current disk does not have", volume)
		} else if err := l.settle(unlimited, id, conf, noted, logf); err != nil {
			errs = append(errs, fmt.Errorf("cannot clean up %s: %w", noted, err))
			continue
		}
		errs = append(errs, l.remove(id, noted))
	}
	return errors.Join(errs...)
}

// isLeft reports whether a volume is in one of the lines that a guest went on without.
func isLeft(lines map[string]string, volume string) bool {
	for _, line := range lines {
		if state.LeftVolume(line) == volume {
			return true
		}
	}
	return false
}

// settle deletes a volume, or makes it a copy again, unless conf, the guest's file on this node or nil, names it, or another guest's does.
func (l *Leftovers) settle(ctx context.Context, id model.VMID, conf *pveconf.Guest, noted string, logf func(string, ...any)) error {
	ctx, cancel := storage.WhileAdvancing(ctx, storage.StallTimeout)
	defer cancel()
	volume, moment := splitLeft(noted)
	if conf != nil && conf.Names(volume) || l.Storages.UserOf(volume, id) != "" {
		return nil
	}
	name, _, _ := strings.Cut(volume, ":")
	drv, err := l.Storages.Driver(name)
	if err != nil {
		return err
	}
	switch moment {
	case leftParts:
		if r, ok := drv.(storage.PartRemover); ok && !drv.Features().Shared {
			return r.RemoveParts(ctx, id)
		}
		return nil
	case leftNew:
		if created, err := isCreated(ctx, drv, volume); !created {
			return err
		}
		moment = ""
	}
	if moment == leftState {
		if needed, err := l.namedAnywhere(ctx, id, volume); err != nil || needed {
			return err
		}
		moment = ""
	} else if drv.Features().Shared { // since it was noted: another node may use it by now
		return nil
	}
	if replaced, err := l.isReplaced(ctx, id, drv, noted, moment); err != nil {
		return err
	} else if replaced {
		if own, err := isCreated(ctx, drv, volume); !own { // a replica needs no warning
			return err
		}
		logf("WARN: keeping volume %s, because it may be another one of the same name or have other data; if it is not "+
			"needed, run `sauh storage free %[1]s` on node %s", volume, l.Node)
		return nil
	}
	if moment != "" {
		err := l.keepAsReplica(ctx, drv, noted, logf)
		if err == nil {
			logf("keeping %s as a replica of the guest's disk", volume)
		}
		if !errors.Is(err, storage.ErrNotFound) {
			return err
		}
	}
	storage.Phase(ctx, model.PhaseDelete)
	err = drv.Delete(ctx, volume)
	if err == nil {
		logf("deleted %s, which was replaced by another volume", volume)
	}
	if errors.Is(err, storage.ErrNotFound) {
		return nil
	}
	return err
}

// retirer is a storage whose volumes cannot return to a sync, but can become replicas as they are.
type retirer interface {
	Retire(ctx context.Context, volid string, at storage.Mark) error
}

// keepAsReplica makes a replica of a volume that was noted with a sync. It returns storage.ErrNotFound if it cannot.
func (l *Leftovers) keepAsReplica(
	ctx context.Context, drv storage.Driver, noted string, logf func(string, ...any),
) error {
	volume, moment := splitLeft(noted)
	l.mu.Lock()
	at, known := l.final[volume+"@"+moment]
	l.mu.Unlock()
	if r, ok := drv.(retirer); ok && known {
		err := r.Retire(ctx, volume, at)
		if !errors.Is(err, model.ErrInvalid) {
			return err
		}
		logf("NOTE: the next sync is a full one, because %v", err)
	}
	return snapsync.Keeper{Storages: l.Storages.ReplicaStorages}.Return(ctx, volume, moment)
}

// reattached removes volumes that a guest on this node has again from the records of what it once left here. Those
// would keep them after its migration.
func (l *Leftovers) reattached(ctx context.Context, id model.VMID, disks []qemumigrate.Disk) error {
	along := func(line string) bool {
		return slices.ContainsFunc(disks, func(d qemumigrate.Disk) bool { return d.Volume == state.LeftVolume(line) })
	}
	key := model.FailoverKey(id, l.Node)
	lost, err := storecache.Read[model.Failover](ctx, l.Store, key)
	if err != nil {
		return err
	}
	var txn store.Txn
	before := len(lost.Value.Left)
	maps.DeleteFunc(lost.Value.Left, func(_, line string) bool { return along(line) })
	if lost.Value.Settled && len(lost.Value.Left) < before {
		txn.If = append(txn.If, store.Cond{Key: key, Revision: lost.Revision})
		txn.Then = append(txn.Then, store.Put(key, state.MustJSON(lost.Value)))
	}
	leaves := func(line state.LeftLine) bool { return line.Node == l.Node && along(line.Value) }
	if err := state.DropLeft(ctx, l.Store, &txn, id, leaves); err != nil {
		return err
	}
	if len(txn.Then) > 0 {
		_, err = l.Store.Txn(ctx, txn)
	}
	return err
}

// namedAnywhere reports whether the guest's file names a volume, whichever node has it.
func (l *Leftovers) namedAnywhere(ctx context.Context, id model.VMID, volume string) (bool, error) {
	all, _, err := l.Store.List(ctx, model.ConfigPrefix+"nodes/", store.Linearizable)
	if err != nil {
		return false, err
	}
	for _, kv := range all {
		if _, owner, ok := model.ParseGuestConfigKey(kv.Key); !ok || owner != id {
			continue
		}
		conf, err := pveconf.ParseAt(kv.Key, kv.Value)
		if err != nil || conf.Names(volume) {
			return true, err
		}
	}
	return false, nil
}

// Run clears what could not be cleared at once, until ctx ends.
func (l *Leftovers) Run(ctx context.Context) {
	for ctx.Err() == nil {
		files, _ := filepath.Glob(filepath.Join(l.Dir, "*.json")) // the pattern is right
		for _, f := range files {
			id, err := model.ParseVMID(filepath.Base(f[:len(f)-len(".json")]))
			if err != nil {
				continue
			}
			l.markActive(id, true)
			unlock, err := l.Locks.TryLock(id, guest.LockCleanup)
			if err != nil {
				continue // it may be moving
			}
			err = l.clear(ctx, id, func(format string, args ...any) { l.Log.Info(fmt.Sprintf(format, args...), "vmid", id) })
			unlock()
			if err != nil && ctx.Err() == nil && !errors.Is(err, errReceiving) {
				l.Log.Warn("cannot clean up volumes of a migrated guest", "vmid", id, "err", err)
			}
		}
		l.forget(ctx)
		state.Sleep(ctx, leftoversPace)
	}
}

// leftoversPace is how often that is tried.
const leftoversPace = 10 * time.Second
