package guest

import (
	"context"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Ownership holds the records that decide whether a node may start a guest, each read linearizably. Protected is the
// protection record, which names the node that may run an HA-managed guest. Intent is the record of a migration in
// progress.
type Ownership struct {
	Config    store.KV // the configuration under the owner's path
	Protected storecache.Record[model.Protected]
	Intent    storecache.Record[model.Intent]
	State     pveconf.HAState // "" if the guest is not HA-managed
	Storages  storages.Set
}

// Kind returns the guest's kind.
func (o Ownership) Kind() model.GuestKind { return model.KindOfKey(o.Config.Key) }

// Parse parses the guest's configuration.
func (o Ownership) Parse() (*pveconf.Guest, error) {
	return pveconf.ParseKind(o.Kind(), o.Config.Value)
}

// ReadOwnership reads a guest's Ownership. It returns model.ErrNotFound unless the configuration is under the path of
// owner.
func ReadOwnership(
	ctx context.Context, st store.Store, stores *storages.Service, id model.VMID, owner string,
) (Ownership, error) {
	var o Ownership
	what := "look up guest " + id.String()
	kv, err := state.ReadGuestFile(ctx, st, owner, id)
	if err == nil && kv.ModRevision == 0 {
		return o, model.Errorf(model.ErrNotFound, "Configuration file '%s' does not exist: the guest is not on %s",
			model.GuestConfigPath(owner, id), owner)
	}
	if err != nil {
		return o, state.WriteError(what, err)
	}
	o.Config = kv
	if o.Protected, err = storecache.Read[model.Protected](ctx, st, model.ProtectedPrefix+id.String()); err != nil {
		return o, state.WriteError(what, err)
	}
	if o.Intent, err = storecache.Read[model.Intent](ctx, st, model.IntentPrefix+id.String()); err != nil {
		return o, state.WriteError(what, err)
	}
	all, err := state.ReadEffective(ctx, st, state.HAResourcesKey, pveconf.ParseHAResources)
	if err != nil {
		return o, state.WriteError(what, err)
	}
	if i := FindResource(all, id); i >= 0 && (all[i].Kind() == model.VM || o.Kind() == model.CT) {
		// ignores a ct: resource whose ID belongs to a VM
		o.State = StatesOf(all[i : i+1])[id]
	}
	o.Storages, err = stores.Read(ctx)
	return o, err
}
