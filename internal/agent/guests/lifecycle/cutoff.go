package lifecycle

import (
	"context"
	"errors"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/rbd"
)

const (
	// cutOffPace is how often the images of this node's guests are looked at after Ceph had refused the node.
	cutOffPace = 10 * time.Second
	// cutOffLooks is after how many looks in a row nobody will watch an image again: a client of Ceph that is well comes back within seconds.
	cutOffLooks = 3
)

// cutOff starts guests anew whose disks never answer again. A client that Ceph has refused once gives its images up for good, also when it is served again: the
// guest's QEMU runs on, and all that the guest reads or writes hangs. HA's guests were ended when their node was cut off, others were not.
type cutOff struct {
	*Power
	looks map[*guest.Process]int // in a row in which one of the process's images was watched by nobody
}

// RestartBlocklisted restarts, until ctx is done, the guests that have lost their Ceph disks because this node was blocklisted.
func (o *Power) RestartBlocklisted(ctx context.Context) { (&cutOff{Power: o}).run(ctx) }

// run looks after each time that the manager has Ceph serve this node again, until all is well.
func (c *cutOff) run(ctx context.Context) {
	seen := int64(0)
	for ctx.Err() == nil {
		rec, err := storecache.Get[int64](c.Mirror.Snapshot(), model.HAServedPrefix+c.Node)
		if err == nil && rec.Revision != seen && c.Quorate() && c.allWell(ctx) {
			seen = rec.Revision
		}
		state.Sleep(ctx, cutOffPace)
	}
}

// allWell looks at all guests, and starts those anew that are lost. It is false while one may be.
func (c *cutOff) allWell(ctx context.Context) bool {
	well, looks := true, map[*guest.Process]int{}
	for id, p := range c.Processes.List() {
		lost, err := c.givenUp(ctx, p)
		if err != nil {
			well = false
			continue
		}
		if !lost {
			continue
		}
		well, looks[p] = false, c.looks[p]+1
		if looks[p] < cutOffLooks {
			continue
		}
		if err := c.RestartForDisks(ctx, id, p, blocklisted); err != nil {
			c.Log.Warn("cannot restart guest with blocklisted Ceph disks yet", "vmid", id, "err", err)
		}
	}
	c.looks = looks
	return well
}

// givenUp reports whether nobody watches an image that the process has open to write.
func (c *cutOff) givenUp(ctx context.Context, p *guest.Process) (bool, error) {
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
			continue // it is not this node's any more
		}
		images, ok := drv.(*rbd.Driver)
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

const blocklisted = "Ceph blocklisted this node while it was unresponsive, and the guest's disks are still inaccessible"
