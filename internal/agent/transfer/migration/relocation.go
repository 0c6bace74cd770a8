package migration

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// This file checks whether the target could start a guest, before the guest is stopped for a relocation, in which HA
// stops it and starts it on another node.

// CheckRelocation returns an error if HA must not stop a guest to start it on target. Any node can call it, but only
// the owner checks a guest with local disks.
func (d *Source) CheckRelocation(ctx context.Context, id model.VMID, target string) error {
	f, err := d.Files.Owner(id)
	if err != nil || f.Err != nil {
		return cmp.Or(err, f.Err)
	}
	set, err := d.Storages.Cached()
	if err != nil {
		return err
	}
	r, err := d.checkRequest(ctx, f, nil)
	if err != nil {
		return err
	}
	r.Start, r.Handover = true, set.LocalReason(state.EssentialDisks(f.Config.Disks(), set.All)) == ""
	switch {
	case r.Handover && target == d.Node:
		return d.checkStart(ctx, r)
	case r.Handover:
	case f.Node != d.Node:
		return nil
	default: // an offline migration follows the stop
		if r.Disks, err = d.localDisksToMigrate(ctx, f, nil, set, ""); err == nil {
			r.Disks, err = d.withoutReplicated(ctx, id, target, r.Disks)
		}
		if err != nil {
			return err
		}
	}
	return d.AskTarget(ctx, target, r)
}

// checkStart returns an error if this node could not start the guest.
func (m *Shared) checkStart(ctx context.Context, r CheckRequest) error {
	conf, err := pveconf.ParseKind(cmp.Or(r.Kind, model.VM), r.Config)
	if err == nil {
		err = m.DryRunStart(ctx, r.VMID, conf)
	}
	if err != nil {
		return model.Errorf(model.ErrUnavailable, "%sit would not start there: %v", refusalPrefix(m.Node, r.VMID), err)
	}
	return nil
}

func refusalPrefix(node string, id model.VMID) string {
	return fmt.Sprintf("node %s cannot accept guest %s: ", node, id)
}

// IsRefusal reports whether an error is a target's refusal to accept a guest.
func IsRefusal(err error, target string, id model.VMID) bool {
	return err != nil && strings.HasPrefix(err.Error(), refusalPrefix(target, id))
}
