package ha

import "strconv"

// Key implements Action.
func (TakeManager) Key() string { return "manager" }

// Key implements Action.
func (a FenceNode) Key() string { return "fence " + a.Node }

// Key implements Action.
func (a Recover) Key() string { return "guest " + a.VMID.SID() }

// Key implements Action.
func (a ClearIntent) Key() string { return "intent " + a.VMID.SID() }

// Key implements Action.
func (a SetStatus) Key() string { return "status " + sid(a.Kind, a.VMID) }

// Key implements Action.
func (a RegisterGuest) Key() string { return "guest " + a.VMID.SID() }

// Key implements Action.
func (a ReleaseGuest) Key() string { return "guest " + a.VMID.SID() }

// Key implements Action.
func (a Start) Key() string { return "guest " + a.VMID.SID() }

// Key implements Action.
func (a Stop) Key() string { return "guest " + a.VMID.SID() }

// Key implements Action.
func (a Discard) Key() string { return "guest " + a.VMID.SID() }

// Key implements Action.
func (Wake) Key() string { return "wake" }

// Why implements Action.
func (a TakeManager) Why() string { return a.Manager.Node + " becomes the HA manager: " + a.Reason }

// Key implements Action.
func (a QueryPower) Key() string { return "query " + a.Node + " " + a.Method }

// Key implements Action.
func (a TriggerFence) Key() string { return "trigger " + a.Node + " " + a.Method }

// Key implements Action.
func (a WriteHistory) Key() string { return "history " + a.Node }

// Key implements Action.
func (a DropCommand) Key() string { return "command " + sid(a.Kind, a.VMID) }

// Key implements Action.
func (a Reset) Key() string { return "guest " + a.VMID.SID() }

// Key implements Action.
func (a Migrate) Key() string { return "guest " + a.VMID.SID() }

// Key implements Action.
func (a Handover) Key() string { return "guest " + a.VMID.SID() }

// Why implements Action.
func (a QueryPower) Why() string { return a.Method + " is queried about " + a.Node + ": " + a.Reason }

// Why implements Action.
func (a TriggerFence) Why() string { return a.Method + " fences " + a.Node + ": " + a.Reason }

// Why implements Action.
func (a WriteHistory) Why() string { return a.Node + " was unresponsive: " + a.Reason }

// Why implements Action.
func (a DropCommand) Why() string {
	return "the command for " + sid(a.Kind, a.VMID) + " is rejected: " + a.Reason
}

// Why implements Action.
func (a Reset) Why() string { return "reset " + sid(a.Kind, a.VMID) + ": " + a.Reason }

// Why implements Action.
func (a Migrate) Why() string {
	return "migrate " + sid(a.Kind, a.VMID) + " to " + a.Target + ": " + a.Reason
}

// Why implements Action.
func (a Handover) Why() string {
	return "hand " + sid(a.Kind, a.VMID) + " over to " + a.To + ": " + a.Reason
}

// Why implements Action.
func (a FenceNode) Why() string { return a.Node + " is fenced: " + a.Reason }

// Why implements Action.
func (a Recover) Why() string {
	return sid(a.Kind, a.VMID) + " is recovered from " + a.From + " to " + a.To + ": " + a.Reason
}

// Why implements Action.
func (a ClearIntent) Why() string {
	return "the migration of guest " + a.VMID.String() + " is aborted: " + a.Reason
}

// Why implements Action.
func (a SetStatus) Why() string {
	return sid(a.Kind, a.VMID) + " is " + string(a.Status.State) + ": " + a.Status.Reason
}

// Why implements Action.
func (a RegisterGuest) Why() string {
	// The guard is the node's self-fencing daemon.
	return sid(a.Kind, a.VMID) + " is registered with the guard: " + a.Reason
}

// Why implements Action.
func (a ReleaseGuest) Why() string {
	return sid(a.Kind, a.VMID) + " is released from the guard: " + a.Reason
}

// Why implements Action.
func (a Start) Why() string {
	return "start " + sid(a.Kind, a.VMID) + ", attempt " + strconv.Itoa(a.Attempt) + ": " + a.Reason
}

// Why implements Action.
func (a Stop) Why() string { return "stop " + sid(a.Kind, a.VMID) + ": " + a.Reason }

// Why implements Action.
func (a Discard) Why() string {
	return "kill the process of guest " + a.VMID.String() + ": " + a.Reason
}

// Why implements Action.
func (a Wake) Why() string { return "wait until " + a.At.String() }
