package agent

import (
	"context"
	"errors"

	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// ownership is what the store says of a guest, read linearizably.
type ownership struct {
	conf      store.KV // this node's file
	protected mirror.Record[model.Protected]
	intent    mirror.Record[model.Intent]
	state     pveconf.HAState // "" for a guest that is no HA resource
	storages  storageSet
}

// readOwnership reads everything that decides whether this node may start a
// guest. owner is under whose path the file must be.
func readOwnership(ctx context.Context, st store.Store, stores *storages, kind model.GuestKind, id model.VMID, owner string) (ownership, error) {
	var o ownership
	what := "look up guest " + id.String()
	kv, err := st.Get(ctx, kind.ConfigKey(owner, id), store.Linearizable)
	if errors.Is(err, store.ErrNotFound) {
		return o, model.Errorf(model.ErrNotFound, "Configuration file '%s' does not exist: the guest is not on %s", kind.ConfigPath(owner, id), owner)
	}
	if err != nil {
		return o, writeError(what, err)
	}
	o.conf = kv
	if o.protected, err = mirror.Read[model.Protected](ctx, st, model.ProtectedPrefix+id.String()); err != nil {
		return o, writeError(what, err)
	}
	if o.intent, err = mirror.Read[model.Intent](ctx, st, model.IntentPrefix+id.String()); err != nil {
		return o, writeError(what, err)
	}
	all, err := readInForce(ctx, st, haResourcesKey, pveconf.ParseHAResources)
	if err != nil {
		return o, writeError(what, err)
	}
	o.state = statesOf(all)[id]
	o.storages, err = stores.read(ctx)
	return o, err
}
