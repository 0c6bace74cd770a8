package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/storage"
)

// unattended reports whether HA or a failover requested the start. No user is there to correct the configuration, so
// the guest starts without a CD image or pending changes that would keep it down.

func (r Request) unattended() bool { return r.HAOnly || r.Recovered }

// planStart calls plan. For an unattended start, it retries without the pending changes if they prevent the start.
func (s *Starter) planStart(ctx context.Context, rt guest.Runtime, r Request, o guest.Ownership) (planned, error) {
	p, err := s.plan(ctx, rt, r, o)
	if !r.unattended() || p.unchanged == nil {
		return p, err
	}
	if err == nil {
		err = s.checkChanges(r, p, o)
	}
	if err == nil || errors.Is(err, errHook) || errors.Is(err, storage.ErrUnreachable) && !p.addsStorage(o.Storages) {
		return p, err
	}
	r.keepPending = true
	p, failed := s.plan(ctx, rt, r, o)
	p.without = append(p.without, fmt.Sprintf("its pending changes (%v)", err))
	return p, failed
}

// checkChanges detects problems with pending changes that would otherwise appear only after they are committed.
func (s *Starter) checkChanges(r Request, p planned, o guest.Ownership) error {
	if p.Plan.MemoryMiB() > p.unchanged.MemoryMiB() {
		_, ran := s.launched.Load(r.ID)
		moved := o.Protected.Revision == o.Config.ModRevision // a recovery writes both
		// the memory may be reserved for another guest of the failed node
		if len(r.Markers) > 0 && moved && !ran || r.dryRun {
			return errors.New("a recovery reserves only the memory that the guest has")
		}
		release, err := s.Memory.Admit(r.ID, p.Plan.MemoryMiB())
		if err != nil {
			return err
		}
		release()
	}
	return p.Plan.Check()
}

// addsStorage reports whether the pending changes need a storage that the guest does not need now.
func (p planned) addsStorage(set storages.Set) bool {
	had := set.NamesOf(state.EssentialDisks(p.unchanged.Disks(), set.All))
	return slices.ContainsFunc(set.NamesOf(state.EssentialDisks(p.Config.Disks(), set.All)), func(name string) bool {
		return !slices.Contains(had, name)
	})
}

// ejectMissing empties the CD drives whose images this node cannot open.
func (p *planned) ejectMissing(ctx context.Context, set storages.Set) error {
	essential := state.EssentialDisks(p.Config.Disks(), set.All)
	needed := set.NamesOf(essential)
	for _, d := range p.Config.Drives() {
		if !state.IsCD(d) || slices.ContainsFunc(essential, state.IsCD) {
			continue
		}
		missing := set.CheckCD(ctx, d.Volume)
		if missing == nil {
			continue
		}
		name, _ := state.VolumeStorage(d.Volume)
		// the guest waits for it anyway
		if errors.Is(missing, storage.ErrUnreachable) && slices.Contains(needed, name) {
			return fmt.Errorf("%s: %w", d.Key, missing)
		}
		if p.ejected == nil {
			p.ejected = map[string]string{}
		}
		p.ejected[d.Key], _ = p.Config.Get(d.Key)
		p.without = append(p.without, fmt.Sprintf("the CD in %s (%v)", d.Key, missing))
		if err := p.Config.Set(d.Key, state.EmptyDrive); err != nil {
			return err
		}
	}
	return nil
}
