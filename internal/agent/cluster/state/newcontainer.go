package state

import (
	"context"
	"errors"
	"slices"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// CheckContainer refuses a new container whose ID is in a file or an HA resource that a version without containers has
// stored. It accepts any VM.
func (n NewGuest) CheckContainer(ctx context.Context, st store.Store) error {
	if n.Kind != model.CT {
		return nil
	}
	if err := n.checkNoStray(ctx, st); err != nil {
		return err
	}
	return n.checkNoResource(ctx, st)
}

// checkNoResource keeps HA from starting the container on behalf of a resource that had no guest.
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
		return n.wrapError(err) // the transaction finds that the ID is taken
	}
	return model.Errorf(model.ErrExists, "unable to create CT %s: the HA resource %s exists and would start it; run "+
		"`sauh ha remove %[2]s`, or choose another ID", n.ID, sid)
}
