package api

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/model"
)

// HAResource is an HA-managed guest.
type HAResource struct {
	SID     string `json:"sid"`   // "vm:100"
	State   string `json:"state"` // requested: started, stopped, disabled, ignored
	Comment string `json:"comment,omitempty"`
	// Values are the other keys of its section: max_restart, max_relocate, failback, auto-rebalance, order, after,
	// reset-on.
	Values map[string]string `json:"values,omitempty"`
	// Digest is that of ha/resources.cfg.
	Digest string `json:"digest,omitempty"`
	// The actual state, filled in by HAStatus.
	Node   string `json:"node,omitempty"`
	Status string `json:"status,omitempty"` // started, stopped, starting, fence, recovery, migrate, error …
	Reason string `json:"reason,omitempty"`
	Target string `json:"target,omitempty"` // of migrate and relocate
	// Protection says whether the guest would be recovered if its node failed. It is missing without quorum, and if the
	// guest does not exist.
	Protection *HAProtection `json:"protection,omitempty"`
	// The effective settings, filled in by HAStatus, or by the client from the configuration.
	MaxRestart  int  `json:"max_restart"`
	MaxRelocate int  `json:"max_relocate"`
	Failback    bool `json:"failback"`
	Rebalance   bool `json:"auto_rebalance"`
}

// HAStatus is what `ha status` prints.
type HAStatus struct {
	// Alarms report guests that run on two nodes at once. The server collects them from all responding nodes.
	Alarms []HAAlarm `json:"alarms"`
	// Problems are unreadable configuration files, on which HA bases no decisions, rules without effect, and nodes
	// whose heartbeats are not received.
	Problems []doctor.Issue `json:"problems,omitempty"`
	// Local is the responding node. Without quorum, its own state is also "suspect", because it cannot renew its lease,
	// the time-limited permission to run HA guests.
	Local   string `json:"local,omitempty"`
	Manager string `json:"manager"`
	Quorate bool   `json:"quorate"`
	// Voters is set without quorum, and tells for each node with a vote, witnesses included, whether it is online.
	Voters map[string]bool `json:"voters,omitempty"`
	// Disarm is "freeze" or "ignore" while the cluster is disarmed. Until is the end, in Unix seconds; 0 is indefinite.
	Disarm   string         `json:"disarm,omitempty"`
	Until    int64          `json:"until,omitempty"`
	Nodes    []HANodeStatus `json:"nodes"`
	Services []HAResource   `json:"services"`
	// Tolerance is nil if it cannot currently be computed.
	Tolerance *HATolerance `json:"tolerance,omitempty"`
	// Failovers are the most recent ones, newest first. The server sends them only on request.
	Failovers []HAFailover `json:"failovers,omitempty"`
}

// HAFailover is the failure of one node and the recovery of its guests. Epoch is the node's counter that rises each
// time it is fenced. Times are Unix milliseconds.
type HAFailover struct {
	Node  string `json:"node"`
	Epoch uint64 `json:"epoch"`
	// LastSeenMS and FencedMS are 0 if no manager recorded the fencing.
	LastSeenMS int64 `json:"last_seen_ms,omitempty"`
	FencedMS   int64 `json:"fenced_ms,omitempty"`
	// Method is the fence device that confirmed the fencing, or "" if the node's lease expired.
	Method string `json:"method,omitempty"`
	// Shutdown is set if the node shut down gracefully.
	Shutdown bool         `json:"shutdown,omitempty"`
	Guests   []HARecovery `json:"guests"`
	// Down are the HA guests that stayed on the node, although they were requested to run.
	Down []HAStranded `json:"down,omitempty"`
	// Failed is set if there are such guests, or if a recovered guest failed to start.
	Failed bool `json:"failed,omitempty"`
	// Truncated is set if the node had more guests than the history holds.
	Truncated bool `json:"truncated,omitempty"`
}

// HAStranded is a guest that a failover did not recover. Reason is missing if the history had no space for it.
type HAStranded struct {
	SID    string `json:"sid"`
	Reason string `json:"reason,omitempty"`
}

// HARecovery is the recovery of one guest in a failover.
type HARecovery struct {
	VMID        model.VMID `json:"vmid"`
	Container   bool       `json:"container,omitempty"`
	To          string     `json:"to"`
	RecoveredMS int64      `json:"recovered_ms"`
	// Outcome is started, stopped (as requested), error or removed (from HA), and "" until one of them is reached.
	Outcome   string `json:"outcome,omitempty"`
	OutcomeMS int64  `json:"outcome_ms,omitempty"`
	// Reason explains the outcome error.
	Reason string `json:"reason,omitempty"`
	// Replica is set if the guest was recovered from replicas. It then lost at most LostSeconds of writes.
	Replica     bool    `json:"replica,omitempty"`
	LostSeconds float64 `json:"lost_seconds,omitempty"`
}

// HAAlarm reports an observed violation of an HA safety invariant.
type HAAlarm struct {
	SID  string `json:"sid"`
	Unix int64  `json:"unix"` // when it was first observed
	Text string `json:"text"` // the observation and the remedy
	// SeenBy are the nodes that observed it. Text comes from the first.
	SeenBy []string `json:"seen_by,omitempty"`
}

// HANodeStatus is a node's HA state as seen by the responding node.
type HANodeStatus struct {
	Node      string `json:"node"`
	State     string `json:"state"` // online, suspect, fenced, left
	Epoch     uint64 `json:"epoch"`
	SilenceMS int64  `json:"silence_ms"` // time since its last lease renewal arrived here
	// Unseen is set if the node is not online and has not renewed its lease since the responding node's agent (the
	// per-node daemon) started. SilenceMS then does not tell when it was last seen.
	Unseen bool `json:"unseen,omitempty"`
	// MustJoin is set if the cluster was recovered or restored without the node.
	MustJoin bool `json:"must_join,omitempty"`
	// Mode is maintenance, restart, reboot or shutdown while the node is in or is entering that state, and otherwise
	// "".
	Mode string `json:"mode,omitempty"`
	// Disarm is "freeze" or "ignore" while this one node is disarmed, until Until.
	Disarm string `json:"disarm,omitempty"`
	Until  int64  `json:"until,omitempty"`
	// Quarantine is why the node receives no guests although it is online. Lost is what it can no longer reach
	// (storages, the guest network). Both are "" if there is no problem.
	Quarantine string `json:"quarantine,omitempty"`
	Lost       string `json:"lost,omitempty"`
	Rack       string `json:"rack,omitempty"`
	Site       string `json:"site,omitempty"`
	// Load is nil if placement does not use measured load, or if the node is not online.
	Load *HALoad `json:"load,omitempty"`
	// Fencing are the node's methods in ha/fence.cfg. Lease expiry always applies in addition.
	Fencing []HAFenceMethod `json:"fencing,omitempty"`
}

// HALoad is a node's resource usage, including its guests, averaged over about the last minute.
type HALoad struct {
	// Measured is set if the node has a recent measurement. While any online node has none, placement uses the
	// configured sizes.
	Measured     bool    `json:"measured"`
	CPU          float64 `json:"cpu"` // in CPUs: 1.5 is one and a half
	CPUs         int     `json:"cpus"`
	MemoryMiB    int64   `json:"memory_mib"`
	MaxMemoryMiB int64   `json:"max_memory_mib"`
}

// HAFenceMethod is a method that fences a node sooner than lease expiry.
type HAFenceMethod struct {
	Method string `json:"method"` // "redfish: n2-bmc"
	Node   string `json:"node"`
	// Grade is "rehearsed" (test passed), "untried" (not tested), "unidentified" or "worthless" (unusable). Reason
	// explains "worthless".
	Grade  string `json:"grade"`
	Reason string `json:"reason,omitempty"`
	// TestedAt is the time of the last fence test in Unix seconds, or 0. TestError is why that test failed. PoweredOff
	// reports whether it powered the node off.
	TestedAt   int64  `json:"tried,omitempty"`
	TestError  string `json:"failed,omitempty"`
	PoweredOff bool   `json:"switched,omitempty"`
	TookMS     int64  `json:"took_ms,omitempty"`
}

// HATolerance is how many nodes may fail.
type HATolerance struct {
	// Nodes is the number of arbitrary node failures after which every HA guest is still recovered. Unless Exact is
	// set, larger numbers were not checked.
	Nodes int  `json:"nodes"`
	Exact bool `json:"exact"`
	// Failed is the first set of nodes found whose failure is not tolerated, and Lost the guests that would then stay
	// down.
	Failed []string      `json:"failed,omitempty"`
	Lost   []HAPlacement `json:"lost,omitempty"`
	// Quorum is set if the loss of one more node would break quorum, which freezes the HA guests of the others.
	Quorum bool `json:"quorum,omitempty"`
	// Wanted is failures-to-tolerate of datacenter.cfg. With Warn, a start that violates it only causes a warning.
	Wanted int  `json:"wanted,omitempty"`
	Warn   bool `json:"warn,omitempty"`
}

// HAPlacement is the node chosen for a guest, with the reason. To is "" if no node fits.
type HAPlacement struct {
	SID    string `json:"sid"`
	From   string `json:"from"`
	To     string `json:"to,omitempty"`
	Reason string `json:"reason"`
	// Restart is set in a maintenance plan for a guest that HA must stop and start, because it cannot migrate live.
	Restart bool `json:"restart,omitempty"`
	// Wanted is set in a recovery plan for an HA resource that is requested to run.
	Wanted bool `json:"wanted,omitempty"`
	// Replica is set for a guest that would be recovered from replicas, and lose at most LossSeconds of writes.
	Replica     bool    `json:"replica,omitempty"`
	LossSeconds float64 `json:"loss_seconds,omitempty"`
}

// HAPlan is what would happen if nodes were lost at once.
type HAPlan struct {
	Lost []string `json:"lost"`
	// Moves are the HA resources of those nodes for which HA would choose a node. One without To would find none.
	Moves []HAPlacement `json:"moves"`
	// Down are the other guests of those nodes: they are not HA resources, are not requested to run, or cannot leave.
	Down []HAPlacement `json:"down"`
	// Quorate reports whether the remaining nodes have quorum.
	Quorate bool `json:"quorate"`
	// Frozen are the HA guests of the remaining nodes, if those would lose quorum.
	Frozen []HAPlacement `json:"frozen,omitempty"`
	// Unmanaged are, in a maintenance plan, the running guests outside HA and where a drain would migrate them.
	Unmanaged []HAPlacement `json:"unmanaged,omitempty"`
}

// HAExplanation explains a guest's current placement and state.
type HAExplanation struct {
	HAResource
	Since int64 `json:"since,omitempty"` // of Status, Unix seconds
	// Hold is why the guest must not start, or "". Failures and Tried record failed starts since it last ran, and
	// MoveFailures counts consecutive failed moves.
	Hold         string   `json:"hold,omitempty"`
	Failures     int      `json:"failures,omitempty"`
	Tried        []string `json:"tried,omitempty"`
	MoveFailures int      `json:"move_failures,omitempty"`
	Away         string   `json:"away,omitempty"` // the node that it left for maintenance, and will return to
	// Protected reports whether the guest would be recovered if its node failed. Command is a queued command.
	Protected bool   `json:"protected"`
	Command   string `json:"command,omitempty"`
	// Rules describe the rules that name the guest.
	Rules []string `json:"rules,omitempty"`
	// Nodes reports for each node whether it could take the guest if its current node failed.
	Nodes []HAVerdict `json:"nodes"`
	// Log has the most recent decisions, oldest first.
	Log []HADecision `json:"log"`
}

// HAVerdict is the placement result for one candidate node.
type HAVerdict struct {
	Node   string `json:"node"`
	OK     bool   `json:"ok"`
	Chosen bool   `json:"chosen,omitempty"`
	Reason string `json:"reason"`
}

// HADecision is one line of a service's history.
type HADecision struct {
	Unix   int64  `json:"unix"`
	By     string `json:"by"`
	State  string `json:"state"`
	Node   string `json:"node"`
	Target string `json:"target,omitempty"`
	Reason string `json:"reason,omitempty"`
}

// HA manages the HA resources and reports their state. Like the other HA interfaces, it concerns the whole cluster. The
// exceptions are HANodes.ShutdownNode and the BMC requests of HAFencing, which this node carries out itself.
type HA interface {
	HAResources(ctx context.Context) ([]HAResource, error)
	// HAAdd adds an HA resource from r's SID, State, Comment and Values. Errors: ErrExists.
	HAAdd(ctx context.Context, r HAResource) error
	HASet(ctx context.Context, sid string, e Edit) error
	// HARemove removes an HA resource. purge also removes it from the rules, and deletes rules that become empty.
	HARemove(ctx context.Context, sid string, purge bool) error
	HAStatus(ctx context.Context) (HAStatus, error)
	// HANodeStates returns the nodes' State and Mode, which costs far less than HAStatus.
	HANodeStates(ctx context.Context) ([]HANodeStatus, error)
	HAExplain(ctx context.Context, sid string) (HAExplanation, error)
	// HACheck reports for each resource whether it would be recovered. With fresh, all nodes first check again which
	// guests they could start.
	HACheck(ctx context.Context, fresh bool) (HACheck, error)
	// HAWhatIf simulates the failure of nodes with the planner that a real recovery would use.
	HAWhatIf(ctx context.Context, nodes []string) (HAPlan, error)
	// HAMaintenancePlan plans maintenance mode for nodes. The plan's Moves are their HA resources that are requested to
	// run.
	HAMaintenancePlan(ctx context.Context, nodes []string) (HAPlan, error)
}

// HAAlarms manages the alarms that this node raises when it sees a guest running on two nodes. They remain until an
// operator acknowledges them.
type HAAlarms interface {
	Alarms(ctx context.Context) ([]HAAlarm, error)
	// AcknowledgeAlarms clears this node's alarms for a guest. A guest that still runs twice raises a new one.
	AcknowledgeAlarms(ctx context.Context, sid string) error
}

// HARules edits ha/rules.cfg and reads ha/groups.cfg. A change that would make the rules contradictory fails with
// ErrInvalid.
type HARules interface {
	Rules(ctx context.Context) (Sections, error)
	AddRule(ctx context.Context, rule Section) error
	SetRule(ctx context.Context, id string, e Edit) error
	RemoveRule(ctx context.Context, id string) error
	Groups(ctx context.Context) (Sections, error)
}

// HAMove is the response to a request to migrate or relocate an HA resource.
type HAMove struct {
	SID  string `json:"sid"`
	Node string `json:"node"`
	// With are the resources that move too, because of an affinity rule.
	With []string `json:"with,omitempty"`
	// WaitReason is why the move is delayed, or "".
	WaitReason string `json:"waits,omitempty"`
	// Blocking are the resources that prevent the move. If there are any, no request was queued.
	Blocking []HABlocking `json:"blocking,omitempty"`
}

// HABlocking is a resource that prevents another from moving to a node.
type HABlocking struct {
	SID   string `json:"sid"`
	Cause string `json:"cause"` // node-affinity or resource-affinity
}

// HADisarm temporarily suspends HA.
type HADisarm struct {
	Mode string        // freeze or ignore
	Node string        // "" for the whole cluster
	For  time.Duration // whole seconds; 0 lasts until HA is armed again
}

// HAServices queues operator commands for HA resources.
type HAServices interface {
	// Move requests a move to node: live (kind "migrate"), or by a stop and a start ("relocate").
	Move(ctx context.Context, sid, kind, node string) (HAMove, error)
	// StopService requests that a guest shut down and stay stopped. After timeout, it is powered off.
	StopService(ctx context.Context, sid string, timeout time.Duration) error
}

// HANodes carries out operator commands for nodes and for the cluster.
type HANodes interface {
	Maintenance(ctx context.Context, node string, on bool) error
	Disarm(ctx context.Context, d HADisarm) error
	// Arm reverses Disarm for a node, or for the cluster if node is "".
	Arm(ctx context.Context, node string) error
	// Label sets a node's rack and site; nil leaves a value unchanged.
	Label(ctx context.Context, node string, rack, site *string) error
	// ShutdownNode starts a graceful shutdown or reboot of this node, and does not wait for it. The guests are first
	// handled according to the shutdown policy of datacenter.cfg.
	ShutdownNode(ctx context.Context, reboot bool) error
	// DrainNode is like ShutdownNode, but returns when the machine may be powered off, and leaves that to the caller.
	DrainNode(ctx context.Context, reboot bool) error
}

// HAFenceFile is ha/fence.cfg.
type HAFenceFile struct {
	Text   string `json:"text"`
	Digest string `json:"digest"`
	// Devices are the sections of Text, including disabled ones. They are missing if Text cannot be parsed.
	Devices []HAFenceDevice `json:"devices,omitempty"`
}

// HAFenceDevice is one section of ha/fence.cfg. It contains no password.
type HAFenceDevice struct {
	Type   string            `json:"type"`
	ID     string            `json:"id"`
	Values map[string]string `json:"values"`
}

// HAFencing manages ha/fence.cfg and the fence devices.
type HAFencing interface {
	FenceFile(ctx context.Context) (HAFenceFile, error)
	// SetFenceFile replaces the file; digest as in Edit.
	SetFenceFile(ctx context.Context, text, digest string) error
	// SetFenceMethod changes a section, or creates it if it is missing and Section.Type is set. A non-empty secret is
	// stored as its password-file in the same transaction. Without one, the configured password-file must exist.
	SetFenceMethod(ctx context.Context, s Section, e Edit, secret string) error
	RemoveFenceMethod(ctx context.Context, id string) error
	// SetFenceSecret writes a password to priv/fence/<name>; "" deletes it. The API cannot read it back.
	SetFenceSecret(ctx context.Context, name, secret string) error
	FenceMethods(ctx context.Context) ([]HAFenceMethod, error)
	// FenceTest tests the fence methods of an online node and records the result. With powerOff, it really powers off
	// the node, which must have no guests.
	FenceTest(ctx context.Context, node string, powerOff bool) ([]HAFenceMethod, error)
}

// DrainOptions limit the total resources that the migrations of a drain use.
type DrainOptions struct {
	Parallel     int   // concurrent migrations
	MemoryMiB    int64 // total of the guests that migrate concurrently; 0 is unlimited
	BandwidthMiB int64 // per second; 0 is unlimited
}

// Drainer live-migrates all guests off this node.
type Drainer interface {
	// DrainGuests puts this node into maintenance mode and migrates its running guests to other nodes. The task
	// finishes when no guest runs here, or fails with the guests that remain.
	DrainGuests(ctx context.Context, o DrainOptions) (upid string, err error)
}
