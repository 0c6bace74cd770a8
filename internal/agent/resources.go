package agent

import (
	"context"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// resourcesDeps are the dependencies of [resources].
type resourcesDeps struct {
	st      store.Store
	mirror  *mirror.Mirror
	live    observer
	quorate func() bool
}

// resources are the HA resources as they are configured.
type resources struct{ resourcesDeps }

// newResources returns a new [resources]. It starts nothing.
func newResources(d resourcesDeps) *resources {
	return &resources{resourcesDeps: d}
}

// observer knows what was heard of the other nodes.
type observer interface {
	Online(node string) bool
	Verdict(node string) (v lease.Verdict, silence time.Duration)
}

// known is ha/resources.cfg as the mirror has it.
func (h *resources) known() ([]pveconf.HAResource, error) {
	r, err := mirror.Decode(h.mirror.Snapshot(), haResourcesKey, pveconf.ParseHAResources)
	return r.Value, err
}

// states maps each guest that is an HA resource to the state asked for; those ignored are none.
func (h *resources) states() map[model.VMID]pveconf.HAState {
	all, _ := h.known() // what cannot be read is in the log, and HA decides nothing by it
	return statesOf(all)
}

func statesOf(all []pveconf.HAResource) map[model.VMID]pveconf.HAState {
	out := map[model.VMID]pveconf.HAState{}
	for _, r := range all {
		if r.Unsupported == "" && r.State != pveconf.HAIgnored {
			out[r.VMID] = r.State
		}
	}
	return out
}

func findResource(all []pveconf.HAResource, id model.VMID) int {
	return slices.IndexFunc(all, func(r pveconf.HAResource) bool { return r.Type == "vm" && r.VMID == id })
}

func (h *resources) edit(ctx context.Context, what string, f func([]pveconf.HAResource) ([]pveconf.HAResource, error)) error {
	return editFile(ctx, h.st, what, haResourcesKey, func(old []byte) ([]byte, error) {
		all, err := pveconf.ParseHAResources(old)
		if err != nil {
			return nil, err
		}
		if all, err = f(all); err != nil {
			return nil, err
		}
		return pveconf.PrintHAResources(all)
	})
}

// request changes the state that is asked of a resource, if it is from.
func (h *resources) request(ctx context.Context, id model.VMID, from, to pveconf.HAState) error {
	return h.edit(ctx, "ask that "+id.SID()+" be "+string(to), func(all []pveconf.HAResource) ([]pveconf.HAResource, error) {
		if i := findResource(all, id); i >= 0 && all[i].State == from {
			all[i].State = to
		}
		return all, nil
	})
}

func noResource(id model.VMID) error {
	return model.Errorf(model.ErrNotFound, "no such resource 'vm:%s'", id)
}

// requestState changes what is asked of an HA resource, if it is from at present.
func (h *resources) requestState(ctx context.Context, id model.VMID, from, to pveconf.HAState) error {
	if h.states()[id] != from {
		return nil
	}
	return h.request(ctx, id, from, to)
}

// resource is the id of a guest that is an HA resource.
func (h *resources) resource(sid string) (model.VMID, error) {
	id, err := pveconf.ParseSID(sid)
	if err != nil {
		return 0, err
	}
	all, err := h.known()
	if err != nil {
		return 0, err
	}
	if findResource(all, id) < 0 {
		return 0, noResource(id)
	}
	return id, nil
}
