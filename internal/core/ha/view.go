package ha

import (
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/rules"
)

// Member is a member of the cluster as the agent sees it.
type Member struct {
	Name string
	// Revision is that of node/<name>.
	Revision  int64
	MemoryMiB int64
	// Storages are the enabled, shared storages that are configured for this member.
	Storages []string
	// NetworkFaults are the bridges of the cluster's guests that do not work on this member.
	NetworkFaults map[string]place.NetworkFault
	// Live and LiveRevision are live/<name>, the record with which the member renews its lease; revision 0 means that
	// the member never registered.
	Live         model.Live
	LiveRevision int64
	// SinceRenewal is the time since the last change of live/<name> arrived here, as of the creation of the view.
	SinceRenewal time.Duration
	// TakeoverAllowed means that, by the lease, the member can no longer be running guests that are registered with its
	// guard (its self-fencing daemon), provided that live/<name> still has LiveRevision. Why gives the reason either
	// way.
	TakeoverAllowed bool
	Why             string
	// Wait is the time until TakeoverAllowed becomes true, if that is only a matter of time and the amount is known;
	// otherwise 0. It avoids polling.
	Wait time.Duration
	// SinceContact is the time since the last sign of life: a renewal, or a heartbeat on either network. It matters
	// only with Fencing. If the agent leaves it 0, no device is used.
	SinceContact time.Duration
	// Heartbeats means that this agent has received a heartbeat from the member before. Missing renewals could also
	// mean that this agent was paused, so without heartbeats the member's devices are queried but never triggered.
	Heartbeats bool
	// Fencing lists the member's fence methods in the order of use.
	Fencing []FenceMethod
	// Request, Mode, Health and History are the member's records. A missing record is the zero value.
	Request         NodeRequest
	Mode            NodeMode
	Health          NodeHealth
	History         History
	HistoryRevision int64
	// CPUs is the number of CPUs. Load is the member's total current usage, including its guests.
	CPUs int
	Load Load
	// Rack and Site are the member's failure domains, or "".
	Rack, Site string
}

// Load is an approximate measurement that is a few seconds old. The zero value means unknown.
type Load struct {
	CPU       float64 // in CPUs
	MemoryMiB int64
}

// Guest is what HA needs from a guest's configuration.
type Guest struct {
	VMID      model.VMID
	Node      string // the owner
	Revision  int64
	MemoryMiB int64
	// Storages hold the volumes that it needs to run. Media are the storages of its CD images, which only a migration
	// needs.
	Storages, Media []string
	// Refusals are the nodes that have found that they could not start it.
	Refusals map[string]place.Refusal
	// Networks are the bridges that it needs to start.
	Networks []string
	// Local names a volume or device that only Node has, or is "". Such a guest is put under the guard only if it has
	// Replicas, or if Dispensable is set. Dispensable means that all its local resources are CDs or pending disks,
	// which a recovery leaves behind.
	Local       string
	Dispensable bool
	// Replicas describes the replicas of its local volumes. It is nil if the guest may not fail over.
	Replicas *Replicas
	// Pinned says why a guest that could be recovered cannot migrate, with the remedy.
	Pinned string
	// NoFailover says why a guest has no Replicas although it is replicated.
	NoFailover string
	// ReplicaNodes are the only nodes that a guest with Local can migrate to. NoReplica says why there are none.
	ReplicaNodes []string
	NoReplica    string
	// Kind is the service type; "" means "vm".
	Kind string
	// Unmeasured means that its node's load record does not include it yet. While it runs, it counts with its
	// configured size.
	Unmeasured bool
	// Lock is the configuration lock, or "". A locked guest is not moved unless that is necessary.
	Lock string
	// RBD means that all its writable disks are on RBD, so a blocklist entry proves that its old process cannot write.
	RBD bool
	// NoLive is why it cannot migrate live, or "". It is then relocated instead, like a container.
	NoLive string
	CPUs   int
	Load   Load
	// Idle means that it is a template, or that its node reports it as stopped. For HA resources, the status is used
	// instead.
	Idle bool
}

// Replicas describes the replicas of all local volumes of a guest.
type Replicas struct {
	// Usable are the replicas whose data loss is within the configured limit, least loss first. Why explains the
	// others.
	Usable []Replica
	Why    string
	// Shared are the guest's shared storages, which need no replica.
	Shared []string
}

// Replica is one node's replica of all local volumes of a guest.
type Replica struct {
	Node string
	// Revision is that of the replication state from which the data loss was computed.
	Revision int64
	// Failover is the record that the recovery writes. Replaces is the revision of the existing one, or 0.
	Failover model.Failover
	Replaces int64
}

// tied reports whether no other node could start the guest, because it needs a local disk or device and has no
// replicas. It then keeps running regardless of the lease.
func (g *Guest) tied() bool { return g.needsLocal() && g.Replicas == nil }

// needsLocal reports whether the guest cannot run without something that only its node has.
func (g *Guest) needsLocal() bool { return g.Local != "" && !g.Dispensable }

// usableReplicas returns the replicas to which the guest could fail over now.
func (g *Guest) usableReplicas() []Replica {
	if g.Replicas == nil {
		return nil
	}
	return g.Replicas.Usable
}

// SID is the name of the guest's service, "vm:100".
func (g Guest) SID() string { return sid(g.Kind, g.VMID) }

// canLiveMigrate reports whether the guest can migrate live.
func (g Guest) canLiveMigrate() bool { return g.Kind != KindContainer && g.NoLive == "" }

// Protected is a guest's protection record, protected/<vmid>: the store's record of which node may run that HA-managed
// guest.
type Protected struct {
	model.Protected
	Revision int64
}

// Intent is a migration record, intent/<vmid>, which exists while the guest is migrating.
type Intent struct {
	model.Intent
	Revision int64
}

// View is the event that carries all input of the manager. The agent sends one after every change, and when a Wake is
// due.
type View struct {
	// Revision is the store revision of the view. Every record in it is at least that current.
	Revision int64
	Quorate  bool
	// LeaseValid means that this node has registered in this boot and its lease has not expired. Nothing is decided
	// without it, because the store may still describe the node's previous boot.
	LeaseValid bool
	// Manager and ManagerRevision are ha/manager; revision 0 means that there is none.
	Manager         model.Manager
	ManagerRevision int64
	Members         []Member
	// Resources are the requested states of the supported resources in ha/resources.cfg.
	Resources map[model.VMID]pveconf.HAState
	// Guests are all guests of the cluster. Those outside HA count as load unless they are Idle.
	Guests    []Guest
	Protected map[model.VMID]Protected
	Intents   map[model.VMID]Intent
	Statuses  map[model.VMID]StatusRecord
	// Config holds the other settings from ha/resources.cfg. A resource without an entry is retried without limit.
	Config   map[model.VMID]Resource
	Commands map[model.VMID]CommandRecord
	Policy   Policy
	Mode     Mode
	// Rules are those of ha/rules.cfg, compiled for these members; nil for none.
	Rules *rules.Set
	// Unix is the wall clock in seconds. It is used only for timed disarms, the quarantine and timestamps.
	Unix int64
}

// LocalView is the event that carries all input of a node's worker. The agent sends one after every change, when a Wake
// is due, and after each action's result. The latter must be built after the action was executed.
type LocalView struct {
	// Revision is the store revision of the view. Every record in it is at least that current, and Fenced is no older
	// than Guests.
	Revision int64
	Quorate  bool
	// LeaseValid means that this node is registered with its current epoch (a counter that rises each time the node is
	// fenced) and its lease has not expired.
	LeaseValid bool
	// Guests are the guests that this node owns.
	Guests    []Guest
	Resources map[model.VMID]pveconf.HAState
	Protected map[model.VMID]Protected
	Intents   map[model.VMID]Intent
	Statuses  map[model.VMID]StatusRecord
	// Fenced maps each fenced member to the epoch in its liveness record.
	Fenced map[string]uint64
	// Processes are the guest processes on this machine, regardless of the guest's owner.
	Processes map[model.VMID]Process
	// Busy maps a guest to the local task that has locked it, such as a migration or a user's start. The worker skips
	// such guests.
	Busy map[model.VMID]string
	// Config, Commands, Policy, Mode and Unix are as in View.
	Config   map[model.VMID]Resource
	Commands map[model.VMID]CommandRecord
	Policy   Policy
	Mode     Mode
	Unix     int64
	// Members maps each member to the revision of node/<name>. Without it no guest is handed over.
	Members map[string]int64
	// Request, NodeMode and Health are this node's records. NodeMode is zero if the record is from another boot.
	Request  NodeRequest
	NodeMode NodeMode
	Health   NodeHealth
	// OthersRun means that the node is going down and guests outside HA are still running. HA resources are stopped
	// only after those, to minimize their downtime.
	OthersRun bool
	// AwaitManager makes a stopped guest wait for the manager's permission to start; see [AwaitsManager]. A guest that
	// was already running, or that the manager moved here, does not wait.
	AwaitManager bool
}

// Process is a guest process on this machine.
type Process struct {
	State ProcessState
	// Guarded means that the guard has confirmed that this guest is registered with it.
	Guarded bool
	// AgentReady means that the guest agent has responded since the guest started.
	AgentReady bool
	// Fault is the fault detected in a running guest, or "".
	Fault GuestFault
	// Unfenceable is why fencing could not stop the process's writes, or "". Such a guest gets no protection record,
	// but keeps one that it has.
	Unfenceable string
}

// UnfenceableRemedy ends the reason in the status of a guest whose process is unfenceable.
const UnfenceableRemedy = "restart or migrate the guest"

// ProcessState is the state of a guest process.
type ProcessState int

// The states that matter to HA.
const (
	ProcessRunning  ProcessState = iota // any guest that has run, even if it is paused or frozen
	ProcessIncoming                     // started to receive a migration, and never resumed
)

// Event is View, LocalView, Tick, ActionDone, ActionFailed, FenceResult or ProcessGone.
type Event interface{ isEvent() }

// Tick says that time has passed. It answers a Wake if no new view is available.
type Tick struct{}

// ActionDone says that an action succeeded.
type ActionDone struct {
	Action Action
	// Revision is that of the action's transaction, or 0 if it has none. The action stays pending until a view of at
	// least this revision arrives.
	Revision int64
}

// ActionFailed says that an action had no effect.
type ActionFailed struct {
	Action Action
	Kind   FailKind
	// Reason is the error message.
	Reason string
}

// FailKind says how an action failed.
type FailKind int

// The kinds of failure that the state machines distinguish.
const (
	FailOther        FailKind = iota
	FailConflict              // a comparison failed, or the decision is outdated; this is normal
	FailLocked                // Start only: another process has an image open
	FailStorage               // Start only: a storage of the guest is unresponsive, unmounted or disconnected here
	FailConfigLocked          // Start only: the configuration is locked, and no task is seen working on the guest
	FailUnready               // a temporary fault of the node: no quorum, too short a lease, or an unresponsive guard
	FailRefused               // Stop and Migrate only: the target declined the guest, which was not disturbed
)

// ProcessGone says that a local guest process has exited, for any reason. It is sent at once, before a view without the
// process.
type ProcessGone struct {
	VMID model.VMID
	// Busy means that a task had locked the guest, so the exit is not a crash. A reboot also ends the process.
	Busy bool
}

// FenceResult replaces ActionDone for QueryPower, and for TriggerFence with a blocklist.
type FenceResult struct {
	Action Action
	// Off means that the device reports the node as powered off. No other response proves anything. Lasted is the time
	// between the first and the last "off" reading; 0 for a single reading.
	Off    bool
	Lasted time.Duration
	// Guests are those that the storage has verifiably blocked from writing, and whose images no other client has open.
	Guests []model.VMID
}

func (FenceResult) isEvent()  {}
func (View) isEvent()         {}
func (LocalView) isEvent()    {}
func (Tick) isEvent()         {}
func (ActionDone) isEvent()   {}
func (ActionFailed) isEvent() {}
func (ProcessGone) isEvent()  {}
