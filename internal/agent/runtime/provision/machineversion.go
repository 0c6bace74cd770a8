package provision

import (
	"context"
	"encoding/json"
	"slices"

	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
)

// pinMachine gives a Windows guest without a machine version the newest one that all nodes have.
func (c *Creator) pinMachine(ctx context.Context, conf *pveconf.Guest) error {
	if !conf.NeedsMachineVersion() {
		return nil
	}
	records, _, err := c.Store.List(ctx, model.NodePrefix, store.Linearizable)
	if err != nil {
		return err
	}
	nodes := make([]model.Node, len(records))
	for i, kv := range records {
		_ = json.Unmarshal(kv.Value, &nodes[i]) // an unreadable record has no version
	}
	return conf.PinMachine(qemuvm.CommonMachineVersion(c.Host.QEMUVersion(), nodes))
}

// pinOnOSChange adds a machine version to an edit that turns old into a Windows guest; next is old with the edit.
func (c *Creator) pinOnOSChange(ctx context.Context, old, next *pveconf.Guest, e api.GuestEdit) error {
	if _, set := e.Set["ostype"]; !set || old.Windows() || slices.Contains(e.Delete, "machine") ||
		slices.Contains(e.Revert, "machine") {
		return nil
	}
	merged, err := pending.Merged(next)
	if err != nil || !merged.NeedsMachineVersion() {
		return err
	}
	if err := c.pinMachine(ctx, merged); err != nil || merged.NeedsMachineVersion() {
		return err
	}
	e.Set["machine"], _ = merged.Get("machine")
	return nil
}
