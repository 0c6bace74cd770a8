package guest

import (
	"context"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// ResourcesDeps are the dependencies of [Resources].
type ResourcesDeps struct {
	Store    store.Store
	Cache    *storecache.Cache
	Liveness Observer
	Quorate  func() bool
}

// Resources reads and changes the configured HA resources.
type Resources struct{ ResourcesDeps }

// NewResources returns a new [Resources].
func NewResources(d ResourcesDeps) *Resources {
	return &Resources{ResourcesDeps: d}
}

// Observer reports the liveness of other nodes.
type Observer interface {
	Online(node string) bool
	Verdict(node string) (v lease.Verdict, silence time.Duration)
}

// List returns the cached ha/resources.cfg or, while that is invalid, its last valid version, which HA follows.
func (h *Resources) List() ([]pveconf.HAResource, error) {
	r, err := state.Effective(h.Cache.Snapshot(), state.HAResourcesKey, pveconf.ParseHAResources)
	return r.Value, err
}

// States maps each HA-managed guest to its requested state. Ignored resources are left out.
func (h *Resources) States() map[model.VMID]pveconf.HAState {
	all, _ := h.List() // without a valid version of the file, HA manages no guest either
	return StatesOf(state.WithoutStaleResources(h.Cache.Snapshot(), all))
}

// IsManaged reports whether a guest is HA-managed. Use it to refuse a request: if the cache lists the guest, it waits
// for the cache to catch up, because another node may just have confirmed the guest's removal from HA.
func (h *Resources) IsManaged(id model.VMID) bool {
	if h.States()[id] != "" && h.Quorate() {
		ctx, cancel := context.WithTimeout(context.Background(), cacheSyncTimeout)
		defer cancel()
		_ = state.AwaitCached(ctx, h.Store, h.Cache, state.HAResourcesKey) // on failure, use the cache as it is
	}
	return h.States()[id] != ""
}

// StatesOf maps each HA-managed guest to its requested state. Ignored resources are left out.
func StatesOf(all []pveconf.HAResource) map[model.VMID]pveconf.HAState {
	out := map[model.VMID]pveconf.HAState{}
	for _, r := range all {
		if r.Unsupported == "" && r.State != pveconf.HAIgnored {
			out[r.VMID] = r.State
		}
	}
	return out
}

// SID returns the name that a guest has as an HA resource.
func (h *Resources) SID(id model.VMID) string { return state.KindIn(h.Cache.Snapshot(), id).SID(id) }

// FindResource returns the index of the guest's resource, or -1.
func FindResource(all []pveconf.HAResource, id model.VMID) int {
	return slices.IndexFunc(all, func(r pveconf.HAResource) bool { return r.Unsupported == "" && r.VMID == id })
}

func (h *Resources) edit(
	ctx context.Context, what string, f func([]pveconf.HAResource) ([]pveconf.HAResource, error),
) error {
	return state.EditFile(ctx, h.Store, what, state.HAResourcesKey, func(old []byte) ([]byte, error) {
		all, err := pveconf.ParseHAResources(old)
		if err != nil {
			return nil, state.InFile(state.HAResourcesKey, err)
		}
		if all, err = f(all); err != nil {
			return nil, err
		}
		return pveconf.PrintHAResources(all)
	})
}

// Request changes a resource's requested state from one value to another. It does nothing if the state is not from.
func (h *Resources) Request(ctx context.Context, id model.VMID, from, to pveconf.HAState) error {
	return h.edit(ctx, "request that "+h.SID(id)+" be "+string(to), func(
		all []pveconf.HAResource,
	) ([]pveconf.HAResource, error) {
		if i := FindResource(all, id); i >= 0 && all[i].State == from {
			all[i].State = to
		}
		return all, nil
	})
}

// RequestState is like Request, but does not access the store unless the cached state is from.
func (h *Resources) RequestState(ctx context.Context, id model.VMID, from, to pveconf.HAState) error {
	if h.States()[id] != from {
		return nil
	}
	return h.Request(ctx, id, from, to)
}

// Resource returns the HA resource that sid names; see [pveconf.MatchSID].
func (h *Resources) Resource(sid string) (pveconf.HAResource, error) {
	all, err := h.List()
	if err != nil {
		return pveconf.HAResource{}, err
	}
	i, err := pveconf.MatchSID(sid, all, pveconf.HAResource.SID)
	if err != nil {
		return pveconf.HAResource{}, err
	}
	return all[i], nil
}
