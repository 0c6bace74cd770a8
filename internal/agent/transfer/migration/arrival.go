package migration

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nbd"
)

// The peer requests of a restart migration, in which a container is shut down and started on the target.
const (
	changesPath = "migrate/changes"
	startPath   = "migrate/start"
	clearPath   = "migrate/clear"
)

// receiveChanges writes one pass of a container's volume, and returns the volume's ID here. The first pass creates it.
func (a *Target) receiveChanges(r *http.Request) (string, error) {
	ctx, q := r.Context(), r.URL.Query()
	id, err := model.ParseVMID(q.Get("vmid"))
	if err != nil {
		return "", err
	}
	if err := a.checkMigrationFrom(ctx, certs.PeerName(r.TLS), id); err != nil {
		return "", err
	}
	drv, err := a.Storages.Driver(q.Get("storage"))
	if err != nil {
		return "", err
	}
	changes, err := storage.ReadChanges(r.Body)
	if err != nil {
		return "", err
	}
	volume := q.Get("volume")
	if volume == "" {
		want := storage.Allocation{
			VMID: id, Format: storage.FormatOn(drv, storage.Format(q.Get("format"))), Size: changes.Size,
		}
		want.DataSize, _ = strconv.ParseInt(q.Get("used"), 10, 64) // only a hint
		v, err := a.Leftovers.create(ctx, id, drv, qemumigrate.Disk{Storage: q.Get("storage")},
			func(ctx context.Context) (storage.Volume, error) { return drv.Allocate(ctx, want) })
		if err != nil {
			return "", fmt.Errorf("allocate a volume on node %s: %w", a.Node, err)
		}
		volume = v.ID
	} else if recorded, err := a.Leftovers.hasEntryWithoutSnapshot(id, volume); !recorded {
		return "", errors.Join(err, model.Errorf(model.ErrConflict, "%s was not created by this migration", volume))
	}
	attached, err := drv.Attach(ctx, volume)
	if err != nil {
		return "", err
	}
	image, err := nbd.OpenImage(ctx, attached.Path, string(attached.Format))
	if err == nil {
		err = errors.Join(changes.Parts(r.Body, image.Apply), image.Close())
	}
	if err != nil {
		return "", fmt.Errorf("write %s on node %s: %w", volume, a.Node, err)
	}
	return volume, nil
}

// start starts a container that has been migrated here, and returns the log of the start.
func (a *Target) start(ctx context.Context, _ string, id model.VMID) (log []string, err error) {
	o, err := guest.ReadOwnership(ctx, a.Store, a.Storages, id, a.Node)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(a.Ctx, startLimit) // the start continues even if the source disconnects
	defer cancel()
	if err := a.Cache.Await(ctx, o.Config.ModRevision); err != nil { // the firewall reads the cache
		return nil, err
	}
	for {
		unlock, busy := a.Locks.TryLock(id, "start")
		if busy == nil {
			defer unlock()
			err := a.startHere(ctx, id, func(format string, args ...any) {
				log = append(log, fmt.Sprintf(format, args...))
			})
			return log, err
		}
		if !wait.Sleep(ctx, lockInterval) { // HA may be starting it
			return nil, busy
		}
	}
}

// lockInterval is how often a lock is retried while a container is down.
const lockInterval = 50 * time.Millisecond

// clear deletes the volumes that a failed migration has created here, without waiting for [Leftovers.Run].
func (a *Target) clear(ctx context.Context, _ string, id model.VMID) (none struct{}, err error) {
	unlock, err := a.Locks.TryLock(id, guest.LockCleanup)
	if err != nil {
		return none, err
	}
	defer unlock()
	for { // the request that wrote a copy may still be closing it
		err = a.Leftovers.clear(ctx, id, guest.LogTo(a.Log, id))
		if !errors.Is(err, storage.ErrInUse) || ctx.Err() != nil {
			return none, err
		}
		wait.Sleep(ctx, lockInterval)
	}
}
