package lifecycle

import (
	"context"
	"errors"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
)

const (
	// blocklistCheckInterval is how often the guests' images are checked after this node was blocklisted.
	blocklistCheckInterval = 10 * time.Second
	// blocklistChecks is the number of consecutive checks without an RBD watcher after which an image counts as lost. A
	// healthy Ceph client reconnects within seconds.
	blocklistChecks = 3
)

// blocklistRecovery restarts guests whose Ceph disks will never respond again. A blocklisted client gives up its images
// permanently, even after the entry is removed: QEMU keeps running, but all of the guest's I/O hangs. HA-managed guests
// were killed when the node was fenced, but the others were not.
type blocklistRecovery struct {
	*Power
	unwatched map[*guest.Process]int // consecutive checks in which one of the process's images had no watcher
}

// RestartBlocklisted restarts, until ctx is done, the guests that have lost their Ceph disks because this node was
// blocklisted.
func (o *Power) RestartBlocklisted(ctx context.Context) { (&blocklistRecovery{Power: o}).run(ctx) }

// run checks the guests each time the HA manager removes this node from the blocklist, until all are healthy.
func (c *blocklistRecovery) run(ctx context.Context) {
	seen := int64(0)
	for ctx.Err() == nil {
		rec, err := storecache.Get[int64](c.Cache.Snapshot(), model.HAServedPrefix+c.Node)
		if err == nil && rec.Revision != seen && c.Quorate() && c.checkGuests(ctx) {
			seen = rec.Revision
		}
		wait.Sleep(ctx, blocklistCheckInterval)
	}
}

// checkGuests restarts the guests that have lost their disks. It returns false while any guest may be affected.
func (c *blocklistRecovery) checkGuests(ctx context.Context) bool {
	healthy, unwatched := true, map[*guest.Process]int{}
	for id, p := range c.Processes.List() {
		lost, err := c.lostImage(ctx, p)
		if err != nil {
			healthy = false
			continue
		}
		if !lost {
			continue
		}
		healthy, unwatched[p] = false, c.unwatched[p]+1
		if unwatched[p] < blocklistChecks {
			continue
		}
		if err := c.RestartForDisks(ctx, id, p, blocklistedReason); err != nil {
			c.Log.Warn("cannot restart guest with blocklisted Ceph disks yet", "vmid", id, "err", err)
		}
	}
	c.unwatched = unwatched
	return healthy
}

// lostImage reports whether an image that the process has open for writing has no watcher.
func (c *blocklistRecovery) lostImage(ctx context.Context, p *guest.Process) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, c.Storages.Timeout())
	defer cancel()
	if p.Incoming.Load() {
		return false, nil
	}
	for _, d := range p.Info().Disks {
		name, ok := state.VolumeStorage(d.Volume)
		if !ok || d.ReadOnly {
			continue
		}
		drv, err := c.Storages.Driver(name)
		if err != nil {
			continue // the storage is no longer available on this node
		}
		images, ok := drv.(storage.ClientTracker)
		if !ok {
			continue
		}
		switch watched, err := images.Watched(ctx, d.Volume); {
		case errors.Is(err, storage.ErrNotFound):
		case err != nil || !watched:
			return err == nil, err
		}
	}
	return false, nil
}

const blocklistedReason = "Ceph blocklisted this node while it was unresponsive, and the guest's disks are still " +
	"inaccessible"
