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
	// Storages are those on which this member finds the volumes of other nodes' guests: configured for it, enabled, shared.
	Storages []string
	// NetworkFaults are the bridges of the cluster's guests that do not work on this member.
	NetworkFaults map[string]place.NetworkFault
	// Live and LiveRevision are live/<name>; revision 0 means that it never registered.
	Live         model.Live
	LiveRevision int64
	// Silence is the time since the last change of live/<name> arrived here, at the moment the view was made.
	Silence time.Duration
	// MayTake: by the rules of the lease the member cannot be running protected guests any more, provided that live/<name>
	// still has LiveRevision. Why says the reason, for or against.
	MayTake bool
	Why     string
	// Wait is how long the silence must last yet for MayTake, if that is all that is missing and it is known; 0 else. It saves the polling.
	Wait time.Duration
	// Heard is the time since the last sign of life by any path: a renewal, or a beacon on either network. It
	// counts only where Fencing is used; an agent that leaves it 0 never shoots.
	Heard time.Duration
	// Beacons: this agent listens to beacons and has heard one of this member's. Renewals alone cannot tell a member that is silent from an agent that stood
	// still, so without it the member is asked for and never shot.
	Beacons bool
	// Fencing are the configured ways to prove the member dead, in the order of their use.
	Fencing []FenceMethod
	// Request, Mode, Health and History are the records of the member; a record that is not there is its zero value.
	Request         NodeRequest
	Mode            NodeMode
	Health          NodeHealth
	History         History
	HistoryRevision int64
	// CPUs is the number of processors, Load what is used of the member at the moment, by its guests and by all else.
	CPUs int
	Load Load
	// Rack and Site are the member's failure domains, "" where nobody said.
	Rack, Site string
}

// Load is what was measured, lossy and a few seconds old. The zero value is "not known".
type Load struct {
	CPU       float64 // processors in use: 1.5 is one and a half
	MemoryMiB int64
}

// Guest is one guest's file.
type Guest struct {
	VMID      model.VMID
	Node      string // whose path it is under
	Revision  int64
	MemoryMiB int64
	// Storages are those of the volumes that it cannot run without. Media are those of its CD images, which only a
	// migration needs.
	Storages, Media []string
	// Refusals are the nodes that have found that they could not start it.
	Refusals map[string]place.Refusal
	// Networks are the bridges that it needs to start.
	Networks []string
	// Local names a volume or device that only Node has, "" if there is none. It is put under the guard only if it has
	// Replicas, or if all such things are Dispensable: a recovery leaves CDs and pending disks behind.
	Local       string
	Dispensable bool
	// Replicas are what other nodes have of all that only Node has, nil if nobody may go on from that when Node is lost.
	Replicas *Replicas
	// Pinned says why a guest that could be recovered cannot migrate, with the remedy.
	Pinned string
	// NoFailover says why a guest has no Replicas although it is replicated.
	NoFailover string
	// ReplicaNodes are the only nodes that a guest with Local can migrate to. NoReplica says why there are none.
	ReplicaNodes []string
	NoReplica    string
	// Kind is the service's type, "vm" where it is "".
	Kind string
	// Unmeasured: its node has told what its guests use, and not yet of this one. While it runs it counts as what it may use.
	Unmeasured bool
	// Lock is the guest's configuration lock, "" if there is none. Such a guest is not moved by choice.
	Lock string
	// RBD: all its writable disks are on RBD, so that a blocklist entry can prove that its old QEMU writes nothing.
	RBD bool
	// NoLive says why it cannot migrate while it runs, "" if it can. It is relocated instead, as each ct is.
	NoLive string
	CPUs   int
	Load   Load
	// Idle: it is known not to run, because its node says so or it is a template. It tells of guests that are no HA resources; of the
	// others their status does.
	Idle bool
}

// Replicas are copies of all volumes of a guest that only its own node has.
type Replicas struct {
	// Copies are those with which no more is lost than a person allowed, the least loss first. Why says what is wrong with the others.
	Copies []Copy
	Why    string
	// Shared are those of the guest's storages on which other nodes find its volumes themselves.
	Shared []string
}

// Copy is what a node has of all volumes of a guest that only the guest's own node has.
type Copy struct {
	Node string
	// Revision is that of the record of how the replication went, by which the loss was weighed.
	Revision int64
	// Failover is the record that the move is to write, and Replaces the revision of the one that is there, 0 for none.
	Failover model.Failover
	Replaces int64
}

// tied: nobody else could start the guest, so it runs on whatever becomes of the lease.
func (g *Guest) tied() bool { return g.needsLocal() && g.Replicas == nil }

// needsLocal reports whether the guest cannot run without something that only its node has.
func (g *Guest) needsLocal() bool { return g.Local != "" && !g.Dispensable }

// copies are those from which the guest could go on now.
func (g *Guest) copies() []Copy {
	if g.Replicas == nil {
		return nil
	}
	return g.Replicas.Copies
}

// SID is the name of the guest's service, "vm:100".
func (g Guest) SID() string { return sid(g.Kind, g.VMID) }

// live: it can migrate while it runs.
func (g Guest) live() bool { return g.Kind != KindContainer && g.NoLive == "" }

// Protected is a protected/<vmid> record.
type Protected struct {
	model.Protected
	Revision int64
}

// Intent is an intent/<vmid> record.
type Intent struct {
	model.Intent
	Revision int64
}

// View is an event: all that the manager looks at. The agent feeds one whenever
// something in it changed, and when a Wake is due.
type View struct {
	// Revision of the store that the view shows; no record in it is older.
	Revision int64
	Quorate  bool
	// LeaseValid: this node is registered in this boot and its lease is not over. Without it nothing is decided, because then its own record is
	// of an earlier boot, and so is what else the store says of it.
	LeaseValid bool
	// Manager and ManagerRevision are ha/manager; revision 0 means that there is none.
	Manager         model.Manager
	ManagerRevision int64
	Members         []Member
	// Resources are the supported ones of ha/resources.cfg with their requested state.
	Resources map[model.VMID]pveconf.HAState
	// Guests are all of the cluster; those that are not HA resources count as load, unless they are Idle.
	Guests    []Guest
	Protected map[model.VMID]Protected
	Intents   map[model.VMID]Intent
	Statuses  map[model.VMID]StatusRecord
	// Config is what ha/resources.cfg says beyond the requested state. A resource that is missing has no limits on its tries.
	Config   map[model.VMID]Resource
	Commands map[model.VMID]CommandRecord
	Policy   Policy
	Mode     Mode
	// Rules are those of ha/rules.cfg, compiled for these members; nil for none.
	Rules *rules.Set
	// Unix is the wall clock in seconds. It is compared with Until of what was disarmed for a time and kept in histories; nothing
	// else depends on it.
	Unix int64
}

// LocalView is an event: all that a node's worker looks at. The agent feeds one whenever something in it changed, when a
// Wake is due, and after each answer that it fed; that one is made after the action was carried out.
type LocalView struct {
	// Revision of the store that the view shows; no record in it is older, and Fenced is not older than Guests.
	Revision int64
	Quorate  bool
	// LeaseValid: this node is registered with its current epoch and its lease is not over.
	LeaseValid bool
	// Guests are those under this node's path.
	Guests    []Guest
	Resources map[model.VMID]pveconf.HAState
	Protected map[model.VMID]Protected
	Intents   map[model.VMID]Intent
	Statuses  map[model.VMID]StatusRecord
	// Fenced maps each member whose live record has Fenced set to the record's epoch.
	Fenced map[string]uint64
	// Processes are the QEMUs on this machine, whosever guest they are.
	Processes map[model.VMID]Process
	// Busy maps a guest to the task on this node that has it in hand (a migration, a person's start or stop). The worker
	// leaves it alone meanwhile.
	Busy map[model.VMID]string
	// Config, Commands, Policy, Mode and Unix are as in View.
	Config   map[model.VMID]Resource
	Commands map[model.VMID]CommandRecord
	Policy   Policy
	Mode     Mode
	Unix     int64
	// Members maps each member to the revision of node/<name>. Without it no guest is handed over.
	Members map[string]int64
	// Request, NodeMode and Health are this node's records. A mode of another boot is none.
	Request  NodeRequest
	NodeMode NodeMode
	Health   NodeHealth
	// OthersRun: the node ends, and guests that are no HA resources still run. Its HA resources that would be stopped run on until those are gone, so
	// that none is off for longer than it must.
	OthersRun bool
	// AwaitManager: a guest that was stopped starts only when the manager says so, because rules, an order or a limit may speak against it. It is
	// set where such things are configured. What ran already, and what the manager moved here, does not wait.
	AwaitManager bool
}

// Process is a QEMU on this machine.
type Process struct {
	State ProcessState
	// Guarded: the guard confirmed that it watches this guest.
	Guarded bool
	// Answers: the guest agent has answered since the guest started.
	Answers bool
	// Sick says what is wrong with a guest that runs: SickPanicked or SickSilent, "" if nothing is known to be.
	Sick Sickness
}

// ProcessState is what the agent knows of a QEMU.
type ProcessState int

// The states that make a difference here.
const (
	ProcessRunning  ProcessState = iota // any state of a guest that has run: paused and frozen too
	ProcessIncoming                     // started to receive a migration, and never continued
)

// Event is View, LocalView, Tick, ActionDone, ActionFailed, FenceResult or ProcessGone.
type Event interface{ isEvent() }

// Tick says that time passed; it answers Wake where no new view is to be had.
type Tick struct{}

// ActionDone says that an action was carried out.
type ActionDone struct {
	Action Action
	// Revision is that of the transaction, 0 where the action is none. What it wrote is awaited in a view of this revision or a later one.
	Revision int64
}

// ActionFailed says that an action had no effect.
type ActionFailed struct {
	Action Action
	Kind   FailKind
	// Reason is the error's text.
	Reason string
}

// FailKind says how an action failed.
type FailKind int

// The kinds that make a difference.
const (
	FailOther        FailKind = iota
	FailConflict              // a compare did not hold, or what the decision rested on is no longer so: nothing is wrong
	FailLocked                // Start only: another process has an image open
	FailAway                  // Start only: a storage of the guest does not answer here, is not mounted, or its connection is broken
	FailConfigLocked          // Start only: the guest's configuration has a lock, and nobody is seen who works on the guest
	FailUnready               // the node cannot at the moment, whatever the guest: no quorum, a lease too short, the guard does not answer
	FailRefused               // Stop and Migrate only: the target declined the guest, which was not disturbed
)

// ProcessGone says that a QEMU of this machine ended, whatever the cause. It
// comes at once, before a view without the process.
type ProcessGone struct {
	VMID model.VMID
	// Busy: a task of the agent had the guest in hand, so it has not crashed: a reboot ends the process, too.
	Busy bool
}

// FenceResult is the outcome of AskFence, and of Shoot by a blocklist, instead of ActionDone.
type FenceResult struct {
	Action Action
	// Off: the method says that the node has no power. Everything else, errors included, is no answer and changes nothing. Lasted is how long
	// it was read for, between the first reading and the last: 0 if it was read once.
	Off    bool
	Lasted time.Duration
	// Guests are those that the storage was seen to keep from writing, and that no other client has open.
	Guests []model.VMID
}

func (FenceResult) isEvent()  {}
func (View) isEvent()         {}
func (LocalView) isEvent()    {}
func (Tick) isEvent()         {}
func (ActionDone) isEvent()   {}
func (ActionFailed) isEvent() {}
func (ProcessGone) isEvent()  {}
