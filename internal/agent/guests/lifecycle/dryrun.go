package lifecycle

import (
	"context"
	"fmt"
	"strconv"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// DryRun returns an error if this node could not start a guest that another node owns. It plans a start and changes
// nothing. Local disks count as present, because a migration or a replica provides them. Free memory is not checked,
// except for huge pages; HA placement does that. storage.ErrUnreachable means that the result is unknown.
func (s *Starter) DryRun(ctx context.Context, id model.VMID, conf *pveconf.Guest) error {
	_, err := s.dryRun(ctx, Request{ID: id}, conf)
	return err
}

// DryRunRecovery is like DryRun, for a start by HA. It also describes what that start would omit, such as a missing CD
// image.
func (s *Starter) DryRunRecovery(
	ctx context.Context, id model.VMID, conf *pveconf.Guest,
) (omitted []string, err error) {
	return s.dryRun(ctx, Request{ID: id, Recovered: true}, conf)
}

func (s *Starter) dryRun(ctx context.Context, r Request, conf *pveconf.Guest) ([]string, error) {
	rt, err := s.runtime(conf.Kind())
	if err != nil {
		return nil, err
	}
	if err := rt.Ready(ctx); err != nil {
		return nil, err
	}
	set, err := s.Storages.In(s.Storages.Cache.Snapshot())
	if err != nil {
		return nil, err
	}
	conf = conf.Clone()
	// a real recovery or start would remove such a lock
	if ha.IsStaleLock(conf.Lock()) || s.Disks.NeedsReconcile(r.ID, conf, false) {
		conf.Delete("lock")
	}
	r.dryRun = true
	p, err := s.planStart(ctx, rt, r, guest.Ownership{
		Config: store.KV{Value: conf.Bytes()}, Storages: set.ForDryRun(conf),
	})
	if err != nil {
		return nil, err
	}
	if size, err := strconv.ParseInt(p.Config.HugePages(), 10, 64); err == nil {
		if err := s.Memory.CheckFree(p.Plan.MemoryMiB(), size, 0); err != nil {
			return nil, fmt.Errorf("hugepages: %w", err)
		}
	}
	if err := s.Hooks.CheckSnippets(ctx, r.ID, p.Config); err != nil {
		return nil, err
	}
	return p.omitted, p.Plan.Check()
}
