package ha

import (
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// Action is a request to the agent. Every action except Wake must be answered by exactly one ActionDone, ActionFailed
// or FenceResult, even if the agent gives up. The actions of one Step may be executed in order or concurrently.
type Action interface {
	// Key identifies the subject of the action. At most one action per key is unanswered at a time.
	Key() string
	// Why returns a log message with the action, its subject and the reason.
	Why() string
}

// Compare is one condition of an action's transaction: the key's last revision, or 0 if the key must not exist.
type Compare struct {
	Key      string
	Revision int64
}

// TakeManager writes Manager to ha/manager.
type TakeManager struct {
	IfRevision int64
	Manager    model.Manager
	Reason     string
}

// FenceNode writes NewLive to live/<node>, the record with which the node renews its lease, provided that the record is
// still the one whose lease expired, or to which a fence device's proof refers.
type FenceNode struct {
	Node         string
	LiveRevision int64
	NewLive      model.Live
	Reason       string
	// Method, Unresponsive and CleanShutdown are only for the failover history: the fence device that gave the proof
	// ("" for the lease), the time since the node's last sign of life, and whether it had shut down gracefully.
	Method        string
	Unresponsive  time.Duration
	CleanShutdown bool
}

// QueryPower asks a fence device for the power state of Node, and changes nothing. It is answered by FenceResult or
// ActionFailed. The agent must check the system UUID to make sure that the device belongs to the node, and must use a
// short timeout. The manager does not wait for the response.
type QueryPower struct {
	Node, Method string
	Reason       string
}

// TriggerFence makes a fence device power Node off or blocklist it. A verified blocklist entry is answered by
// FenceResult. A power-off is answered by ActionDone, and the manager then queries the power state.
//
// No transaction can undo this action. So directly before it, the agent must check that live/<node> still has
// LiveRevision and that this node is still the manager (by linearizable reads), that its own lease is valid, and that
// the node has shown no sign of life since the action was issued. Otherwise it answers FailConflict.
type TriggerFence struct {
	Node, Method string
	// Blocklist is the method's FenceMethod.Blocklist.
	Blocklist    bool
	LiveRevision int64
	Reason       string
}

// WriteHistory writes ha/history/<node>.
type WriteHistory struct {
	Node     string
	Revision int64
	History  History
	Reason   string
}

// DropCommand deletes a command that cannot be executed.
type DropCommand struct {
	VMID     model.VMID
	Kind     string
	Revision int64
	Reason   string
}

// Recover reassigns a fenced node's guest. It moves the configuration from From's path to To's, and writes
// protected/<vmid> = {To}, the guest's protection record (the store's record of which node may run an HA-managed
// guest).
type Recover struct {
	VMID     model.VMID
	From, To string
	// LiveRevision is that of From's fenced liveness record. ToRevision is that of node/<To>, so that no guest is
	// assigned to a node that was removed meanwhile.
	LiveRevision, ConfigRevision, ProtectedRevision, ToRevision int64
	Reason                                                      string
	Kind                                                        string
	// DropLock removes the configuration lock of a task that died with From; see [IsStaleLock].
	DropLock bool
	// Replica is the replica that the guest fails over to, or nil on shared storage. If it is set, the transaction also
	// writes failover/<vmid>/<From>.
	Replica *Replica
}

// ClearIntent aborts a migration by deleting its migration record, intent/<vmid>. The guest stays with its owner.
type ClearIntent struct {
	VMID     model.VMID
	Revision int64
	Reason   string
}

// SetStatus writes Status, which includes the reason, to ha/service/<sid>.
type SetStatus struct {
	VMID       model.VMID
	IfRevision int64
	Status     Status
	Kind       string
	// Command is the revision of the command that the transaction consumes, or 0.
	Command int64
}

// RegisterGuest registers a guest with the guard (the node's self-fencing daemon). The agent calls the guard, waits for
// the confirmation, and then writes the protection record protected/<vmid> = {Node}, comparing Revision and the guest's
// configuration. It must hold the guest's lock throughout, so that the guest cannot start in between.
type RegisterGuest struct {
	VMID                     model.VMID
	Node                     string // this node
	Revision, ConfigRevision int64
	// Written means that the record already exists and only the registration with the guard is missing. Nothing is
	// written then.
	Written bool
	Reason  string
	Kind    string
}

// ReleaseGuest releases a guest from the guard. The agent deletes protected/<vmid>, comparing Revision, and only then
// tells the guard.
type ReleaseGuest struct {
	VMID     model.VMID
	Revision int64
	Reason   string
	Kind     string
}

// Start starts a guest through the agent's only start path. That path holds the guest's lock and checks linearizably
// that this node owns the guest, no migration record exists, the lease is valid, the node has not been fenced meanwhile
// and the requested state is still started. It then writes the fence markers, calls guard.Protect if protected/<vmid>
// names this node, and starts the process.
//
// The answer is ActionDone if the guest is already running, FailConflict if a check fails, and FailLocked if an image
// is locked.
type Start struct {
	VMID    model.VMID
	Attempt int // counted from 1 since the guest last ran stably
	// FenceMarkers must be written to each shared storage of the guest before its process starts.
	FenceMarkers []FenceMarker
	Reason       string
	Kind         string
}

// FenceMarker is a file on shared storage that tells a fenced node's guard to kill its frozen guests, like SBD's poison
// pill. Epoch is the node's new epoch, a counter that rises each time the node is fenced.
type FenceMarker struct {
	Node  string
	Epoch uint64
}

// Stop shuts a guest down, and forces it off after Timeout. It is issued for the requested states stopped and disabled,
// for a relocation, and when the node shuts down.
type Stop struct {
	VMID   model.VMID
	Reason string
	Kind   string
	// Timeout is the user's timeout; 0 means the agent's default.
	Timeout time.Duration
	// Hard skips the shutdown, on the user's request or because the guest's storage is lost and it could not shut down.
	Hard bool
	// Target is set for a relocation, which the status of StatusRevision requests. The agent first asks that node
	// whether it could start the guest. If not, the guest keeps running, and the answer is FailRefused.
	Target         string
	StatusRevision int64
}

// Reset resets a guest whose kernel has panicked or whose guest agent is unresponsive.
type Reset struct {
	VMID   model.VMID
	Kind   string
	Reason string
}

// Migrate live-migrates a guest to Target through the agent's only migration path, which writes the migration record
// first. The agent must check linearizably that the status record has StatusRevision. The answer is ActionDone if the
// guest is already on Target. A container with local disks also uses Migrate: its disks are copied, and then it
// restarts on Target.
type Migrate struct {
	VMID           model.VMID
	Kind           string
	Target         string
	StatusRevision int64
	Reason         string
	// WithDisks is set if the guest has local disks.
	WithDisks bool
}

// Handover assigns a stopped guest to another node. One transaction moves its configuration to To's path and, if
// protected/<vmid> names From, changes that to {To}. The agent must hold the guest's lock throughout, and check that
// the guest has no process and no cgroup.
type Handover struct {
	VMID                                              model.VMID
	Kind                                              string
	From, To                                          string // From is this node
	ConfigRevision, ProtectedRevision, StatusRevision int64
	ToRevision                                        int64 // of node/<To>
	// Protected means that protected/<vmid> names From and must be changed to To. Otherwise it is not written.
	Protected bool
	Reason    string
	// WithDisks is set if the guest has local disks. The agent then runs an offline migration instead, which ends in
	// the same change of owner, and checks StatusRevision as for Migrate.
	WithDisks bool
}

// Discard kills a guest process that must not exist. The agent holds the guest's lock and first checks linearizably
// that there is no migration record and that this node does not own the guest. With Incoming, this node may own it, but
// the QEMU must still be an incoming one that was never resumed. If a check fails, the answer is FailConflict.
type Discard struct {
	VMID     model.VMID
	Incoming bool
	Reason   string
}

// Wake requests a fresh view at At, or a Tick if no view is available. It is the last action of a Step and replaces the
// previous Wake. A Step without a Wake cancels the previous one.
type Wake struct{ At time.Duration }
