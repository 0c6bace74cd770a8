package ha

import (
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/health"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
)

// Status is the JSON under ha/service/<sid>: the last decision of the owner's worker or the manager, and everything
// that must survive a restart of either. A writer drops the fields that it does not know, so the absence of each field
// must be safe.
type Status struct {
	State  StatusState `json:"state"`
	Node   string      `json:"node"`
	Reason string      `json:"reason,omitempty"`
	// Target is the destination in the states migrate and relocate.
	Target string `json:"target,omitempty"`
	// IfStopped marks a relocation that only chooses where the guest starts. It is ignored if the guest is already
	// running, which only its worker knows.
	IfStopped bool `json:"if_stopped,omitempty"`
	// Failures counts the failed starts on Node since the guest last ran or its requested state changed.
	Failures int `json:"failures,omitempty"`
	// Tried lists the nodes on which the guest has used up its start attempts since then. A node can appear more than
	// once.
	Tried []string `json:"tried,omitempty"`
	// MoveFailures counts consecutive failed migrations and relocations.
	MoveFailures int `json:"move_failures,omitempty"`
	// Refused are the targets that have declined the guest's planned move, in this round of attempts.
	Refused Refusals `json:"refused,omitempty"`
	// Home is the node in maintenance that the guest left, and to which it returns.
	Home string `json:"away,omitempty"`
	// Hold is why the manager does not let the guest start, or "".
	Hold string `json:"hold,omitempty"`
	// Ready means that the guest agent has responded since the guest started.
	Ready bool `json:"ready,omitempty"`
	// Since is when State last changed, in Unix seconds by the writer's clock.
	Since int64 `json:"since,omitempty"`
	// Log holds the latest decisions, oldest first.
	Log []Decision `json:"log,omitempty"`
}

// Decision is one line of a service's history.
type Decision struct {
	Unix   int64       `json:"unix"`
	By     string      `json:"by"`
	State  StatusState `json:"state"`
	Node   string      `json:"node"`
	Target string      `json:"target,omitempty"`
	Reason string      `json:"reason,omitempty"`
}

// MaxLog is how many decisions a record keeps.
const MaxLog = 8

// StatusState is the state that `ha status` shows. The values are Proxmox VE's.
type StatusState string

// The states of an HA resource.
const (
	StatusStarting StatusState = "starting" // the owner's worker is starting it, or may do so
	StatusStarted  StatusState = "started"  // it is running
	StatusStopping StatusState = "request_stop"
	StatusStopped  StatusState = "stopped"
	StatusMigrate  StatusState = "migrate"  // the owner's worker live-migrates it to Target
	StatusRelocate StatusState = "relocate" // the owner's worker stops it and hands it over to Target
	StatusError    StatusState = "error"    // nothing is attempted until the user disables it
	StatusFreeze   StatusState = "freeze"   // left as it is: its node is shutting down gracefully, or HA is disarmed
	StatusIgnored  StatusState = "ignored"  // HA is disarmed, and it is treated as not HA-managed
	StatusFence    StatusState = "fence"    // its node is being fenced
	StatusRecovery StatusState = "recovery" // its node has failed, and it is waiting for a target
)

// StatusRecord is a Status and its revision in the store.
type StatusRecord struct {
	Status
	Revision int64
}

// Equivalent reports whether s and o are equal apart from Since, Log and IfStopped.
func (s Status) Equivalent(o Status) bool {
	return s.State == o.State && s.Node == o.Node && s.Reason == o.Reason && s.Target == o.Target &&
		s.Failures == o.Failures && slices.Equal(s.Tried, o.Tried) && s.MoveFailures == o.MoveFailures &&
		s.Home == o.Home && s.Hold == o.Hold && s.Ready == o.Ready && slices.Equal(s.Refused, o.Refused)
}

// after returns s as the successor of old, with Since updated and the log continued.
func (s Status) after(old Status, by string, unix int64) Status {
	s.Since = old.Since
	s.IfStopped = s.IfStopped && s.State == StatusRelocate
	if s.State != old.State || old.Since == 0 {
		s.Since = unix
	}
	s.Log = append(slices.Clone(old.Log), Decision{unix, by, s.State, s.Node, s.Target, s.Reason})
	s.Log = s.Log[max(0, len(s.Log)-MaxLog):]
	return s
}

// moving reports whether the status asks the owner's worker to move the guest to Target.
func (s Status) moving() bool {
	return (s.State == StatusMigrate || s.State == StatusRelocate) && s.Target != ""
}

// Resource holds a resource's settings from ha/resources.cfg, other than its requested state.
type Resource struct {
	// Kind is the service type; "" means "vm".
	Kind string
	// MaxRestart is how often a failed start is retried on the same node, and MaxRelocate how often the guest is then
	// relocated.
	MaxRestart, MaxRelocate int
	// NoFailback keeps the guest on any node that the rules allow, even if they prefer another.
	NoFailback bool
	// Order sorts guests that start at the same time: lower first, and 0 last.
	Order int
	// After lists the guests that must be running before it starts.
	After []Dependency
	// NoRebalance exempts the guest from the balancer.
	NoRebalance bool
	// ResetOn lists the faults on which the guest is reset.
	ResetOn []GuestFault
}

// Dependency is a guest that must run first.
type Dependency struct {
	VMID model.VMID
	// WaitForAgent requires that its guest agent has responded. It must also have been running for Delay.
	WaitForAgent bool
	Delay        time.Duration
}

// GuestFault is a fault inside a guest whose QEMU is running.
type GuestFault = health.GuestFault

// The faults that the agent detects.
const (
	FaultPanicked     = health.FaultPanicked
	FaultUnresponsive = health.FaultUnresponsive
)

func sid(kind string, id model.VMID) string {
	if kind == "" {
		return id.SID()
	}
	return kind + ":" + id.String()
}

// Command is the JSON under ha/command/<sid>: a user's one-time request. The API writes it, and the transaction that
// executes or rejects it deletes it. For CommandStop, the API also sets the requested state to stopped in the same
// transaction.
type Command struct {
	Kind CommandKind `json:"kind"`
	// Target is the destination of migrate and relocate.
	Target string `json:"target,omitempty"`
	// TimeoutSeconds is how long a stop waits for the guest's shutdown before it forces the guest off; 0 forces it off
	// at once.
	TimeoutSeconds int `json:"timeout_seconds,omitempty"`
}

// CommandKind is the operation of a Command.
type CommandKind string

// The commands for a service.
const (
	CommandMigrate  CommandKind = "migrate"
	CommandRelocate CommandKind = "relocate"
	CommandStop     CommandKind = "stop"
)

// CommandRecord is a Command and its revision in the store.
type CommandRecord struct {
	Command
	Revision int64
	// ResourceKind is the Kind in the record's key.
	ResourceKind string
}

// NodeRequest is the JSON under ha/request/<node>: the user's settings for a node. The API writes it.
type NodeRequest struct {
	// Maintenance moves the guests away, live if possible, and back when it ends. It survives a reboot.
	Maintenance bool `json:"maintenance,omitempty"`
	// Disarm takes the node's guests out of HA until Until (Unix seconds; 0 means indefinitely). Since is when it was
	// requested.
	Disarm Disarm `json:"disarm,omitempty"`
	Until  int64  `json:"until,omitempty"`
	Since  int64  `json:"since,omitempty"`
}

// Mode is the JSON under ha/mode. It disarms the whole cluster until Until (Unix seconds; 0 means indefinitely). Since
// is when it was requested.
type Mode struct {
	Disarm Disarm `json:"disarm,omitempty"`
	Until  int64  `json:"until,omitempty"`
	Since  int64  `json:"since,omitempty"`
}

// Disarm is how guests are treated while HA is disarmed. In both modes, they are released from the guard (the node's
// self-fencing daemon) and no node is fenced for them.
type Disarm string

// The ways to disarm.
const (
	Armed        Disarm = ""
	DisarmFreeze Disarm = "freeze" // guests stay as they are, and commands are refused
	DisarmIgnore Disarm = "ignore" // guests are treated as not HA-managed: users may start, stop and migrate them
)

// disarmed returns d, or Armed if it has expired at the time unix.
func disarmed(d Disarm, until, unix int64) Disarm {
	if until != 0 && unix >= until {
		return Armed
	}
	return d
}

// At returns the setting in effect at the given time.
func (m Mode) At(unix int64) Disarm { return disarmed(m.Disarm, m.Until, unix) }

// DisarmAt returns the node's setting in effect at the given time.
func (r NodeRequest) DisarmAt(unix int64) Disarm { return disarmed(r.Disarm, r.Until, unix) }

// maxEndWait bounds the wait for an Until, because the wall clock may be adjusted.
const maxEndWait = time.Minute

// endsIn returns how long to wait before checking whether a timed disarm has ended, or 0 if none is in effect.
func endsIn(d Disarm, until, unix int64) time.Duration {
	if until == 0 || disarmed(d, until, unix) == Armed {
		return 0
	}
	return time.Duration(min(until-unix, int64(maxEndWait/time.Second))) * time.Second
}

// NodeMode is the JSON under ha/node/<node>. The node writes it as the first step of a graceful shutdown, and deletes
// it when it is back in service. It is void if BootID differs from that of live/<node>, so it need not be deleted after
// a reboot.
type NodeMode struct {
	Shutdown ShutdownKind `json:"ends"`
	BootID   string       `json:"boot_id"`
}

// ShutdownKind is the kind of a graceful shutdown.
type ShutdownKind string

// The kinds of graceful shutdown.
const (
	AgentRestart ShutdownKind = "restart" // only the agent restarts; guests keep running
	NodeReboot   ShutdownKind = "reboot"
	NodeShutdown ShutdownKind = "shutdown"
)

// NodeIdle is the JSON under ha/idle/<node>: the node's stopped guests outside HA. Unlisted guests may be running. It
// is a hint for placement, valid for one boot and only while the node is online.
type NodeIdle struct {
	BootID string       `json:"boot_id"`
	Guests []model.VMID `json:"guests,omitempty"`
	// Managed are the node's stopped HA resources. Placement does not use this list.
	Managed []model.VMID `json:"managed,omitempty"`
}

// NodeBridges is the JSON under ha/bridges/<node>: the node's bridges, sorted. It is void after a reboot or a change of
// the node's version, because an older agent does not keep it current.
type NodeBridges struct {
	BootID  string   `json:"boot_id"`
	Version string   `json:"version,omitempty"`
	Bridges []string `json:"bridges,omitempty"`
}

// NodeHealth is the JSON under ha/health/<node>: the node's own report on its storages and guest network.
type NodeHealth struct {
	// Lost are storages that have been failing or unresponsive for too long for a transient fault. Guests with volumes
	// there are relocated.
	Lost []string `json:"lost,omitempty"`
	// Returning are the lost storages that show no current fault. Most respond again, and must do so for a while to
	// count as healthy. No guest leaves because of them.
	Returning []string `json:"returning,omitempty"`
	// Unconfirmed are storages of unknown health, which are reported at once. Guests that use them neither move here
	// nor leave.
	Unconfirmed []string `json:"doubt,omitempty"`
	// NetworkDown names the guest network if its link is down. Guests then migrate away.
	NetworkDown string `json:"network_down,omitempty"`
}

// History is the JSON under ha/history/<node>: the manager's record of a node's outages, for the quarantine.
type History struct {
	Outages []Outage `json:"silences,omitempty"`
}

// Outage is one period in which a node was suspect.
type Outage struct {
	Revision int64 `json:"revision"` // of the liveness record that was not renewed; identifies the outage
	Unix     int64 `json:"unix"`
}

// Policy holds the HA settings of datacenter.cfg.
type Policy struct {
	Shutdown ShutdownPolicy
	// Tolerate is the number of node failures after which all guests must still be recoverable. A start that would
	// violate it is refused, or allowed with a warning if WarnOnly is set. 0 disables the check.
	Tolerate int
	WarnOnly bool
	// PlacementMode is how nodes are ranked. Memory limits the node memory available to guests; its zero value means
	// the default.
	PlacementMode place.Mode
	Memory        place.Memory
	// RebalanceOnStart starts a stopped guest on the best node instead of its current one.
	RebalanceOnStart bool
	// Rebalance migrates running guests to even out the load, as configured by Balance.
	Rebalance bool
	Balance   place.BalanceParams
}

// ShutdownPolicy determines what happens to guests when their node shuts down gracefully.
type ShutdownPolicy string

// The policies of Proxmox VE. "" is conditional.
const (
	ShutdownConditional ShutdownPolicy = "conditional" // reboot: freeze; shutdown: failover
	ShutdownFreeze      ShutdownPolicy = "freeze"      // guests are stopped, and wait for the node
	ShutdownFailover    ShutdownPolicy = "failover"    // guests are stopped, and start elsewhere
	ShutdownMigrate     ShutdownPolicy = "migrate"     // guests migrate away first, and return afterwards
)

// freezes reports whether guests wait for their node during this kind of shutdown.
func (p Policy) freezes(end ShutdownKind) bool {
	switch p.Shutdown {
	case ShutdownFreeze:
		return true
	case ShutdownFailover, ShutdownMigrate:
		return end == AgentRestart
	default:
		return end != NodeShutdown
	}
}

// FenceMethod is a configured way to fence a member.
type FenceMethod struct {
	Name string
	// Blocklist marks a method that blocks the member's access to a storage, and so proves nothing for guests with
	// disks elsewhere. Other methods control the power.
	Blocklist bool
	// Usable is false for a method that proves nothing, for example after a failed fence test. Such a method is not
	// used.
	Usable bool
	// Order ranks the methods. Those of equal order are triggered together, and higher ones only if the lower ones fail
	// or do not suffice.
	Order int
}
