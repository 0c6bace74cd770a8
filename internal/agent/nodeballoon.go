package agent

import (
	"context"
	"log/slog"
	"sync"
	"time"

	corememory "sauh.dev/sauh/internal/core/memory"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// balloonPace is the time between two looks at the guests' balloons: a guest needs some of it to give back what it was asked for.
const balloonPace = 10 * time.Second

// balloonsDeps are the dependencies of [balloons].
type balloonsDeps struct {
	log    *slog.Logger
	files  guestFiles
	procs  *procs
	memory func() (total, available int64, err error)
}

// balloons takes memory back from guests while this node is short of it.
type balloons struct{ balloonsDeps }

// newBalloons returns a new [balloons]. It starts nothing.
func newBalloons(d balloonsDeps) *balloons {
	return &balloons{balloonsDeps: d}
}

// run looks until ctx is done.
func (b *balloons) run(ctx context.Context) {
	for ctx.Err() == nil {
		b.look(ctx)
		sleep(ctx, balloonPace)
	}
}

// look asks each guest to have what it shall have by now. What fails is tried again at the next look.
func (b *balloons) look(ctx context.Context) {
	guests := b.lenders(ctx)
	total, available, err := b.memory()
	if err != nil || len(guests) == 0 {
		return
	}
	r := corememory.Reading{TotalMiB: total >> 20, AvailableMiB: available >> 20}
	for id, mib := range corememory.Balloons(r, guests) {
		if p := vmOf(b.procs.get(id)); p != nil {
			err := p.SetBalloon(ctx, mib)
			b.log.Debug("a guest's balloon is set", "vmid", id, "mib", mib, "available_mib", r.AvailableMiB, "err", err)
		}
	}
}

// lenders are the guests that run here and have a balloon with a minimum. One whose QEMU does not answer is left out.
func (b *balloons) lenders(ctx context.Context) []corememory.Lender {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	var all []corememory.Lender
	for id, running := range b.procs.list() {
		p := vmOf(running)
		f, err := b.files.own(id)
		if p == nil || err != nil || f.err != nil || running.incoming.Load() || b.procs.frozen(id) {
			continue
		}
		wg.Go(func() {
			if l, lends, err := lender(ctx, id, p, f.conf); lends && err == nil {
				mu.Lock()
				defer mu.Unlock()
				all = append(all, l)
			}
		})
	}
	wg.Wait()
	return all
}

// lender is what a guest lends by its configuration; lends is false if that is nothing. Errors as [qemu.Process.Execute].
func lender(ctx context.Context, id model.VMID, p *proc, conf *pveconf.Guest) (l corememory.Lender, lends bool, err error) {
	least, _ := conf.BalloonMiB()
	most := p.Spec().MemoryMiB
	if least == 0 || least >= most || !p.Spec().HasBalloon() {
		return l, false, nil
	}
	now, err := p.Balloon(ctx)
	return corememory.Lender{VMID: id, Min: least, Max: most, Now: now, Shares: conf.Shares()}, true, err
}

// hasBalloon reports whether conf asks for the device.
func hasBalloon(conf *pveconf.Guest) bool {
	mib, set := conf.BalloonMiB()
	return !set || mib > 0
}

// changeBalloon has a guest that runs have what conf says of its balloon, and reports whether it can: the device is there from the start or not at all.
func (x *hotplug) changeBalloon(ctx context.Context, p *proc, conf *pveconf.Guest) (bool, error) {
	s := p.Spec()
	if hasBalloon(conf) != s.HasBalloon() {
		return false, nil
	}
	if !s.HasBalloon() {
		return true, nil
	}
	l, lends, err := lender(ctx, s.VMID, p, conf)
	if err != nil {
		return false, err
	}
	if !lends {
		return true, p.SetBalloon(ctx, s.MemoryMiB)
	}
	// As if the node were neither short of memory nor had room: what that asks for is for the next look.
	if mib, changes := corememory.Balloons(corememory.Reading{}, []corememory.Lender{l})[s.VMID]; changes {
		return true, p.SetBalloon(ctx, mib)
	}
	return true, nil
}
