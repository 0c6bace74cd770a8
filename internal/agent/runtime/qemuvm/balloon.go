package qemuvm

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	corememory "sauh.dev/sauh/internal/core/memory"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/wait"
)

// balloonInterval is the interval between balloon adjustments. A guest needs part of it to reach its target.
const balloonInterval = 10 * time.Second

// BalloonsDeps are the dependencies of [Balloons].
type BalloonsDeps struct {
	Log       *slog.Logger
	Files     state.Guests
	Processes *guest.Table
	Memory    func() (total, available int64, err error)
}

// Balloons reclaims memory from guests while this node is short of memory.
type Balloons struct{ BalloonsDeps }

// NewBalloons returns a new [Balloons]. It starts nothing.
func NewBalloons(d BalloonsDeps) *Balloons {
	return &Balloons{BalloonsDeps: d}
}

// Run adjusts the balloons periodically until ctx is done.
func (b *Balloons) Run(ctx context.Context) {
	for ctx.Err() == nil {
		b.adjust(ctx)
		wait.Sleep(ctx, balloonInterval)
	}
}

// adjust sets each guest's balloon target. Failures are retried in the next round.
func (b *Balloons) adjust(ctx context.Context) {
	guests := b.balloonGuests(ctx)
	total, available, err := b.Memory()
	if err != nil || len(guests) == 0 {
		return
	}
	r := corememory.Reading{TotalMiB: total >> 20, AvailableMiB: available >> 20}
	for id, mib := range corememory.Balloons(r, guests) {
		if p := Of(b.Processes.Get(id)); p != nil {
			err := p.SetBalloon(ctx, mib)
			b.Log.Debug("guest balloon target set", "vmid", id, "mib", mib, "available_mib", r.AvailableMiB, "err", err)
		}
	}
}

// balloonGuests returns the running guests that have a balloon with a minimum. It omits those whose QEMU does not
// respond.
func (b *Balloons) balloonGuests(ctx context.Context) []corememory.Guest {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	var all []corememory.Guest
	for id, running := range b.Processes.List() {
		p := Of(running)
		f, err := b.Files.Own(id)
		if p == nil || err != nil || f.Err != nil || running.Incoming.Load() || b.Processes.Frozen(id) {
			continue
		}
		wg.Go(func() {
			if l, reclaimable, err := balloonGuest(ctx, id, p, f.Config); reclaimable && err == nil {
				mu.Lock()
				defer mu.Unlock()
				all = append(all, l)
			}
		})
	}
	wg.Wait()
	return all
}

// balloonGuest returns a guest's balloon limits and current size. reclaimable is false if the guest cannot give up
// memory. Errors are as for [qemu.Process.Execute].
func balloonGuest(
	ctx context.Context, id model.VMID, p *VM, conf *pveconf.Guest,
) (l corememory.Guest, reclaimable bool, err error) {
	least, _ := conf.BalloonMiB()
	most := p.Spec().MemoryMiB
	if least == 0 || least >= most || !p.Spec().HasBalloon() {
		return l, false, nil
	}
	now, err := p.Balloon(ctx)
	return corememory.Guest{VMID: id, Min: least, Max: most, Current: now, Shares: conf.Shares()}, true, err
}

// hasBalloon reports whether conf enables the balloon device.
func hasBalloon(conf *pveconf.Guest) bool {
	mib, set := conf.BalloonMiB()
	return !set || mib > 0
}

// changeBalloon applies the balloon options of conf to a running guest, and reports whether that was possible. The
// device itself cannot be hotplugged.
func (x *Hotplug) changeBalloon(ctx context.Context, p *VM, conf *pveconf.Guest) (bool, error) {
	s := p.Spec()
	if hasBalloon(conf) != s.HasBalloon() {
		return false, nil
	}
	if !s.HasBalloon() {
		return true, nil
	}
	l, reclaimable, err := balloonGuest(ctx, s.VMID, p, conf)
	if err != nil {
		return false, err
	}
	if !reclaimable {
		return true, p.SetBalloon(ctx, s.MemoryMiB)
	}
	// Apply only the new limits. The next round of Balloons accounts for the node's memory.
	if mib, changes := corememory.Balloons(corememory.Reading{}, []corememory.Guest{l})[s.VMID]; changes {
		return true, p.SetBalloon(ctx, mib)
	}
	return true, nil
}
