package guesttest

import (
	"context"
	"maps"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ha/guard"
	"sauh.dev/sauh/internal/host/sys"
)

// fakeGuard replaces the guard, the daemon that freezes HA-managed guests when the node's lease expires. It registers
// guests as the guard does, but freezes none: a node here loses its lease only when it loses power.
type fakeGuard struct {
	mu       sync.Mutex
	epoch    uint64
	deadline time.Duration
	groups   map[string]lease.Group
}

func (g *fakeGuard) Renew(_ context.Context, epoch uint64, deadline time.Duration) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.epoch, g.deadline = epoch, deadline
	return nil
}

func (g *fakeGuard) Protect(_ context.Context, group lease.Group) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if group.Epoch != g.epoch || sys.BootTime() >= g.deadline {
		return model.Errorf(model.ErrNoQuorum, "the guard has no valid lease of epoch %d", group.Epoch)
	}
	g.groups[group.Name] = group
	return sys.Cgroup(group.Cgroup).Create()
}

func (g *fakeGuard) Unprotect(_ context.Context, name string) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.groups, name)
	return nil
}

func (g *fakeGuard) Fence(_ context.Context, epoch uint64) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	maps.DeleteFunc(g.groups, func(_ string, group lease.Group) bool { return group.Epoch < epoch })
	return nil
}

func (g *fakeGuard) Status(context.Context) (guard.Status, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	s := guard.Status{
		Epoch: g.epoch, Leased: g.deadline > 0, LeftMS: (g.deadline - sys.BootTime()).Milliseconds(),
	}
	for _, group := range g.groups {
		s.Groups = append(s.Groups, lease.GroupStatus{Group: group})
	}
	return s, nil
}
