package ha

import "sauh.dev/sauh/internal/core/model"

// Compares returns the conditions of the transaction. For every action, they include each key that it writes.
func (a TakeManager) Compares() []Compare { return []Compare{{model.ManagerKey, a.IfRevision}} }

// Compares requires the liveness record to be unchanged.
func (a FenceNode) Compares() []Compare {
	return []Compare{{model.LivePrefix + a.Node, a.LiveRevision}}
}

// Compares requires that the source is still fenced, the guest is unchanged and not migrating, and the target is still
// a member.
func (a Recover) Compares() []Compare {
	c := []Compare{
		{model.LivePrefix + a.From, a.LiveRevision},
		{GuestKind(a.Kind).ConfigKey(a.From, a.VMID), a.ConfigRevision},
		{model.ProtectedPrefix + a.VMID.String(), a.ProtectedRevision},
		{model.IntentPrefix + a.VMID.String(), 0},
		{GuestKind(a.Kind).ConfigKey(a.To, a.VMID), 0},
		{model.NodePrefix + a.To, a.ToRevision},
	}
	if a.Replica != nil {
		c = append(c, Compare{model.ReplicationPrefix + a.Replica.Failover.Job, a.Replica.Revision}, Compare{
			model.FailoverKey(a.VMID, a.From), a.Replica.Replaces,
		})
	}
	return c
}

// Compares requires the migration record to be unchanged.
func (a ClearIntent) Compares() []Compare {
	return []Compare{{model.IntentPrefix + a.VMID.String(), a.Revision}}
}

// Compares requires the status record and the consumed command to be unchanged.
func (a SetStatus) Compares() []Compare {
	c := []Compare{{model.HAStatusPrefix + sid(a.Kind, a.VMID), a.IfRevision}}
	if a.Command != 0 {
		c = append(c, Compare{model.HACommandPrefix + sid(a.Kind, a.VMID), a.Command})
	}
	return c
}

// Compares requires the command to be unchanged.
func (a DropCommand) Compares() []Compare {
	return []Compare{{model.HACommandPrefix + sid(a.Kind, a.VMID), a.Revision}}
}

// Compares requires the history to be unchanged.
func (a WriteHistory) Compares() []Compare {
	return []Compare{{model.HAHistoryPrefix + a.Node, a.Revision}}
}

// Compares requires that the guest and its status are unchanged, it is not migrating, and the target is still a member.
func (a Handover) Compares() []Compare {
	return []Compare{
		{GuestKind(a.Kind).ConfigKey(a.From, a.VMID), a.ConfigRevision},
		{GuestKind(a.Kind).ConfigKey(a.To, a.VMID), 0},
		{model.ProtectedPrefix + a.VMID.String(), a.ProtectedRevision},
		{model.IntentPrefix + a.VMID.String(), 0},
		{model.HAStatusPrefix + sid(a.Kind, a.VMID), a.StatusRevision},
		{model.NodePrefix + a.To, a.ToRevision},
	}
}

// Compares requires the guest's protection record (the store's record of which node may run an HA-managed guest) and
// the configuration to be unchanged.
func (a RegisterGuest) Compares() []Compare {
	return []Compare{
		{model.ProtectedPrefix + a.VMID.String(), a.Revision},
		{GuestKind(a.Kind).ConfigKey(a.Node, a.VMID), a.ConfigRevision},
	}
}

// Compares requires the protection record to be unchanged.
func (a ReleaseGuest) Compares() []Compare {
	return []Compare{{model.ProtectedPrefix + a.VMID.String(), a.Revision}}
}
