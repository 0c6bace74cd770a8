package state

import (
	"context"
	"encoding/json"
	"errors"
	"slices"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// CheckContainer refuses a new container that a version without containers would endanger, or whose ID is in a file or
// an HA resource that such a version has stored. It accepts any VM.
func (n NewGuest) CheckContainer(ctx context.Context, st store.Store) error {
	if n.Kind != model.CT {
		return nil
	}
	for _, check := range []func(context.Context, store.Store) error{n.checkNoStray, n.checkNoResource, n.checkLevels} {
		if err := check(ctx, st); err != nil {
			return err
		}
	}
	return nil
}

// checkNoResource keeps HA from starting the container on behalf of a resource that had no guest.
func (n NewGuest) checkNoResource(ctx context.Context, st store.Store) error {
	all, err := ReadEffective(ctx, st, HAResourcesKey, pveconf.ParseHAResources)
	if err != nil && !errors.Is(err, model.ErrInvalid) { // without a valid version, HA starts nothing
		return n.said(err)
	}
	sid := model.CT.SID(n.ID)
	if !slices.ContainsFunc(all, func(r pveconf.HAResource) bool { return r.SID() == sid }) {
		return nil
	}
	if record, err := Read(ctx, st, model.VMIDPrefix+n.ID.String()); err != nil || record.ModRevision != 0 {
		return n.said(err) // the transaction finds that the ID is taken
	}
	return model.Errorf(model.ErrExists, "unable to create CT %s: the HA resource %s exists and would start it; run "+
		"`sauh ha remove %[2]s`, or choose another ID", n.ID, sid)
}

// checkLevels requires all hosts to know containers: an older agent would take their volumes for unused.
func (n NewGuest) checkLevels(ctx context.Context, st store.Store) error {
	all, _, err := st.List(ctx, model.NodePrefix, store.Linearizable)
	if err != nil {
		return n.said(err)
	}
	for _, kv := range all {
		var node model.Node
		if json.Unmarshal(kv.Value, &node) == nil && node.Name != n.Node && !node.Witness &&
			node.Level < ha.LevelContainers {
			return model.Errorf(model.ErrUnavailable, "unable to create CT %s: node %s runs a version without containers; "+
				"upgrade it first", n.ID, node.Name)
		}
	}
	return nil
}
