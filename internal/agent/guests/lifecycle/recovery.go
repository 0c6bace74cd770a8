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

// isUnattended reports whether HA or a failover requested the start. No user is there to correct the configuration, so
// such a start omits a missing CD image or pending changes that would make it fail.

func (r Request) isUnattended() bool { return r.HAOnly || r.Recovered }

// planStart plans a start. If the start is unattended and the guest's pending configuration changes would make it fail,
// planStart plans it again without them.
func (s *Starter) planStart(ctx context.Context, rt guest.Runtime, r Request, o guest.Ownership) (startPlan, error) {
	p, err := s.plan(ctx, rt, r, o)
	if !r.isUnattended() || p.beforePending == nil {
		return p, err
	}
	if err == nil {
		err = s.checkPendingChanges(r, p, o)
	}
	if err == nil || errors.Is(err, errHasHookScript) || errors.Is(err, storage.ErrUnreachable) &&
		!p.addsStorage(o.Storages) {
		return p, err
	}
	r.keepPending = true
	p, retryErr := s.plan(ctx, rt, r, o)
	p.omitted = append(p.omitted, fmt.Sprintf("its pending changes (%v)", err))
	return p, retryErr
}

// checkPendingChanges returns an error if the guest could not start with its pending changes, for reasons that a start
// would otherwise detect only after it has stored them: too little memory on this node, or missing files.
func (s *Starter) checkPendingChanges(r Request, p startPlan, o guest.Ownership) error {
	if p.Plan.MemoryMiB() > p.beforePending.MemoryMiB() {
		_, startedBefore := s.launched.Load(r.ID)
		// A failover writes the protection record (which names the node that may run the guest) and the configuration
		// in one transaction, so their revisions match until either changes.
		justFailedOver := o.Protected.Revision == o.Config.ModRevision
		// HA placed the guest here with its old memory size. Refuse an increase on its first start after a node failure
		// (only then does r.Markers list fenced nodes), because the free memory may be meant for other guests of the
		// failed node.
		if len(r.Markers) > 0 && justFailedOver && !startedBefore || r.dryRun {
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

// addsStorage reports whether the pending changes make the guest depend on a storage that it does not need now.
func (p startPlan) addsStorage(set storages.Set) bool {
	current := set.NamesOf(state.EssentialDisks(p.beforePending.Disks(), set.All))
	return slices.ContainsFunc(set.NamesOf(state.EssentialDisks(p.Config.Disks(), set.All)), func(name string) bool {
		return !slices.Contains(current, name)
	})
}

// ejectMissingCDs empties the CD drives whose images this node cannot open, unless the guest has nothing else to boot
// from.
func (p *startPlan) ejectMissingCDs(ctx context.Context, set storages.Set) error {
	essential := state.EssentialDisks(p.Config.Disks(), set.All)
	essentialStorages := set.NamesOf(essential)
	for _, d := range p.Config.Drives() {
		if !state.IsCD(d) || slices.ContainsFunc(essential, state.IsCD) {
			continue
		}
		openErr := set.CheckCD(ctx, d.Volume)
		if openErr == nil {
			continue
		}
		name, _ := state.VolumeStorage(d.Volume)
		// The guest also has an essential disk on this unreachable storage, so ejecting the CD would not let it start.
		// Fail instead, so that it keeps the CD when the start is retried.
		if errors.Is(openErr, storage.ErrUnreachable) && slices.Contains(essentialStorages, name) {
			return fmt.Errorf("%s: %w", d.Key, openErr)
		}
		if p.ejected == nil {
			p.ejected = map[string]string{}
		}
		p.ejected[d.Key], _ = p.Config.Get(d.Key)
		p.omitted = append(p.omitted, fmt.Sprintf("the CD in %s (%v)", d.Key, openErr))
		if err := p.Config.Set(d.Key, state.EmptyDrive); err != nil {
			return err
		}
	}
	return nil
}
