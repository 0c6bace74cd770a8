package state

import (
	"context"
	"errors"
	"slices"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// CheckContainer refuses a new container if a release without container support has stored a configuration file or an
// HA resource with its ID. It accepts any VM.
func (n NewGuest) CheckContainer(ctx context.Context, st store.Store) error {
	if n.Kind != model.CT {
		return nil
	}
	if err := n.checkNoStray(ctx, st); err != nil {
		return err
	}
	return n.checkNoResource(ctx, st)
}

// checkNoResource refuses the ID of an existing HA resource without a guest, because HA would start the new container.
func (n NewGuest) checkNoResource(ctx context.Context, st store.Store) error {
	all, err := ReadEffective(ctx, st, HAResourcesKey, pveconf.ParseHAResources)
	if err != nil && !errors.Is(err, model.ErrInvalid) { // without a valid version, HA starts nothing
		return n.wrapError(err)
	}
	sid := model.CT.SID(n.ID)
	if !slices.ContainsFunc(all, func(r pveconf.HAResource) bool { return r.SID() == sid }) {
		return nil
	}
	if record, err := Read(ctx, st, model.VMIDPrefix+n.ID.String()); err != nil || record.ModRevision != 0 {
		return n.wrapError(err) // if the ID is taken, the transaction reports that
	}
	return model.Errorf(model.ErrExists, "unable to create CT %s: the HA resource %s exists and would start it; run "+
		"`sauh ha remove %[2]s`, or choose another ID", n.ID, sid)
}
