package api

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/model"
)

// HAResource is a guest that is protected.
type HAResource struct {
	SID     string `json:"sid"`   // "vm:100"
	State   string `json:"state"` // requested: started, stopped, disabled, ignored
	Comment string `json:"comment,omitempty"`
	// Values are the other keys of its section: max_restart, max_relocate, failback, auto-rebalance, order, after, reset-on.
	Values map[string]string `json:"values,omitempty"`
	// Digest is that of ha/resources.cfg.
	Digest string `json:"digest,omitempty"`
	// What is: filled in by HAStatus.
	Node   string `json:"node,omitempty"`
	Status string `json:"status,omitempty"` // started, stopped, starting, fence, recovery, migrate, error …
	Reason string `json:"reason,omitempty"`
	Target string `json:"target,omitempty"` // of migrate and relocate
	// Protection is the verdict. It is missing without quorum, and if the guest does not exist.
	Protection *HAProtection `json:"protection,omitempty"`
	// The settings in effect: filled in by HAStatus, and by the client of what is configured.
	MaxRestart  int  `json:"max_restart"`
	MaxRelocate int  `json:"max_relocate"`
	Failback    bool `json:"failback"`
	Rebalance   bool `json:"auto_rebalance"`
}

// HAStatus is what `ha status` prints.
type HAStatus struct {
	// Alarms are what nobody may overlook: a guest that runs twice. The server collects them from all nodes that answer.
	Alarms []HAAlarm `json:"alarms"`
	// Problems are configuration files that cannot be read, by which nothing is decided, rules without effect, and nodes of which no beacons are heard.
	Problems []doctor.Complaint `json:"problems,omitempty"`
	// Local is the node that answers. Without a majority its own state is suspect, too, because it can tell nobody that it is there.
	Local   string `json:"local,omitempty"`
	Manager string `json:"manager"`
	Quorate bool   `json:"quorate"`
	// Voters is set without quorum, and tells for each node with a vote, witnesses included, whether it is online.
	Voters map[string]bool `json:"voters,omitempty"`
	// Disarm is "freeze" or "ignore" while the cluster is disarmed, until Until (Unix seconds; 0 is for good).
	Disarm   string         `json:"disarm,omitempty"`
	Until    int64          `json:"until,omitempty"`
	Nodes    []HANodeStatus `json:"nodes"`
	Services []HAResource   `json:"services"`
	// Tolerance is missing where nobody can say it now.
	Tolerance *HATolerance `json:"tolerance,omitempty"`
	// Failovers are the most recent ones, newest first. The server sends them only on request.
	Failovers []HAFailover `json:"failovers,omitempty"`
}

// HAFailover is the failure of one node and the recovery of its guests. Times are Unix milliseconds.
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

// HAAlarm is something that must never happen and was seen.
type HAAlarm struct {
	SID  string `json:"sid"`
	Unix int64  `json:"unix"` // when it was seen first
	Text string `json:"text"` // a sentence: what was seen, and what to do
	// SeenBy are the nodes that saw it, the first of which says Text.
	SeenBy []string `json:"seen_by,omitempty"`
}

// HANodeStatus is a node as the node that answers sees it.
type HANodeStatus struct {
	Node      string `json:"node"`
	State     string `json:"state"` // online, suspect, fenced, left
	Epoch     uint64 `json:"epoch"`
	SilenceMS int64  `json:"silence_ms"` // since the last renewal arrived here
	// Unseen is set if the node is not online and has not renewed since the answering agent started. SilenceMS then does
	// not tell when it was last seen.
	Unseen bool `json:"unseen,omitempty"`
	// MustJoin is set if the cluster was recovered or restored without the node.
	MustJoin bool `json:"must_join,omitempty"`
	// Mode is maintenance, restart, reboot or shutdown while the node is in that, or ends so; "" else.
	Mode string `json:"mode,omitempty"`
	// Disarm is "freeze" or "ignore" while this one node is disarmed, until Until.
	Disarm string `json:"disarm,omitempty"`
	Until  int64  `json:"until,omitempty"`
	// Quarantine is why the node is no target although it is there, Lost what it lost (storages, the guests' network); "" for nothing.
	Quarantine string `json:"quarantine,omitempty"`
	Lost       string `json:"lost,omitempty"`
	Rack       string `json:"rack,omitempty"`
	Site       string `json:"site,omitempty"`
	// Load is missing where guests are not placed by measured load, and of a node that is not online.
	Load *HALoad `json:"load,omitempty"`
	// Fencing are the methods of ha/fence.cfg for this node; the lease is always there besides.
	Fencing []HAFenceMethod `json:"fencing,omitempty"`
}

// HALoad is what is used of a node, its guests included, as an average of about the last minute.
type HALoad struct {
	// Measured: the node has told what still counts. While one node online has not, guests are placed by what is configured.
	Measured     bool    `json:"measured"`
	CPU          float64 `json:"cpu"` // processors: 1.5 is one and a half
	CPUs         int     `json:"cpus"`
	MemoryMiB    int64   `json:"memory_mib"`
	MaxMemoryMiB int64   `json:"max_memory_mib"`
}

// HAFenceMethod is a way to prove a node dead sooner than the lease does.
type HAFenceMethod struct {
	Method string `json:"method"` // "redfish: n2-bmc"
	Node   string `json:"node"`
	// Grade is rehearsed, untried, unidentified or worthless; Reason says why it is worthless.
	Grade  string `json:"grade"`
	Reason string `json:"reason,omitempty"`
	// Tried is when it was rehearsed last, Unix seconds, 0 for never; Failed why that failed; Switched whether the node was switched off by it.
	Tried    int64  `json:"tried,omitempty"`
	Failed   string `json:"failed,omitempty"`
	Switched bool   `json:"switched,omitempty"`
	TookMS   int64  `json:"took_ms,omitempty"`
}

// HATolerance is how many nodes may fail.
type HATolerance struct {
	// Nodes may fail, whichever they are, and every protected guest comes back. If not Exact, more were not tried.
	Nodes int  `json:"nodes"`
	Exact bool `json:"exact"`
	// Failed are the first nodes found whose loss is too much, Lost the guests that would not come back then.
	Failed []string      `json:"failed,omitempty"`
	Lost   []HAPlacement `json:"lost,omitempty"`
	// Quorum is set if the loss of one more node would break quorum, which freezes the HA guests of the others.
	Quorum bool `json:"quorum,omitempty"`
	// Wanted is failures-to-tolerate of datacenter.cfg; Warn: a start that breaks it is allowed with a word.
	Wanted int  `json:"wanted,omitempty"`
	Warn   bool `json:"warn,omitempty"`
}

// HAPlacement is where a guest would go, To "" for nowhere, and why.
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
	// Quorate: the nodes that are left are enough to decide anything.
	Quorate bool `json:"quorate"`
	// Frozen are the HA guests of the remaining nodes, if those would lose quorum.
	Frozen []HAPlacement `json:"frozen,omitempty"`
	// Unmanaged are, in a maintenance plan, the running guests outside HA and where a drain would migrate them.
	Unmanaged []HAPlacement `json:"unmanaged,omitempty"`
}

// HAExplanation is all that is known of why a guest is where and as it is.
type HAExplanation struct {
	HAResource
	Since int64 `json:"since,omitempty"` // of Status, Unix seconds
	// Hold says why it may not start, "" if it may. Failures, Tried, MoveFailures and Away are counted since it last ran or stayed.
	Hold         string   `json:"hold,omitempty"`
	Failures     int      `json:"failures,omitempty"`
	Tried        []string `json:"tried,omitempty"`
	MoveFailures int      `json:"move_failures,omitempty"`
	Away         string   `json:"away,omitempty"` // the node in maintenance to which it returns
	// Protected: it would be recovered if its node failed. Command is one that waits to be carried out.
	Protected bool   `json:"protected"`
	Command   string `json:"command,omitempty"`
	// Rules are those that name it, as sentences.
	Rules []string `json:"rules,omitempty"`
	// Nodes says of each node whether it could take the guest, as if its own were lost.
	Nodes []HAVerdict `json:"nodes"`
	// Log are the last decisions, the newest last.
	Log []HADecision `json:"log"`
}

// HAVerdict is what the placement thinks of a node.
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

// HA is what is protected.
type HA interface {
	HAResources(ctx context.Context) ([]HAResource, error)
	// HAAdd protects a guest: SID, State, Comment and Values count. ErrExists if it is.
	HAAdd(ctx context.Context, r HAResource) error
	HASet(ctx context.Context, sid string, e Edit) error
	// HARemove protects it no longer; with purge the rules forget it too, and one that is left empty goes.
	HARemove(ctx context.Context, sid string, purge bool) error
	HAStatus(ctx context.Context) (HAStatus, error)
	// HANodeStates returns the nodes' State and Mode, which costs far less than HAStatus.
	HANodeStates(ctx context.Context) ([]HANodeStatus, error)
	HAExplain(ctx context.Context, sid string) (HAExplanation, error)
	// HACheck returns the verdict on each resource. With fresh, all nodes first rehearse the starts again.
	HACheck(ctx context.Context, fresh bool) (HACheck, error)
	// HAWhatIf plans the loss of nodes with the planner that would be used.
	HAWhatIf(ctx context.Context, nodes []string) (HAPlan, error)
	// HAMaintenancePlan plans maintenance mode for nodes. Moves are their HA resources that are to run.
	HAMaintenancePlan(ctx context.Context, nodes []string) (HAPlan, error)
}

// HAAlarms are those that this node's double-run detector raised. They stay until a person acknowledges them.
type HAAlarms interface {
	Alarms(ctx context.Context) ([]HAAlarm, error)
	// AcknowledgeAlarms ends this node's alarms about a guest. A guest that goes on running twice raises another.
	AcknowledgeAlarms(ctx context.Context, sid string) error
}

// HARules are ha/rules.cfg, and ha/groups.cfg to read. A file that would contradict itself is refused with ErrInvalid.
type HARules interface {
	Rules(ctx context.Context) (Sections, error)
	AddRule(ctx context.Context, rule Section) error
	SetRule(ctx context.Context, id string, e Edit) error
	RemoveRule(ctx context.Context, id string) error
	Groups(ctx context.Context) (Sections, error)
}

// HAMove is the answer to the wish that a guest move.
type HAMove struct {
	SID  string `json:"sid"`
	Node string `json:"node"`
	// With go along, because a rule keeps them together.
	With []string `json:"with,omitempty"`
	// Waits says why it goes only later, "" if it does not wait.
	Waits string `json:"waits,omitempty"`
	// Blocking are why it cannot be; then nothing was asked for.
	Blocking []HABlocking `json:"blocking,omitempty"`
}

// HABlocking is a resource that keeps another from going somewhere.
type HABlocking struct {
	SID   string `json:"sid"`
	Cause string `json:"cause"` // node-affinity or resource-affinity
}

// HADisarm takes guests out of HA for a time.
type HADisarm struct {
	Mode string        // freeze or ignore
	Node string        // "" for the whole cluster
	For  time.Duration // whole seconds; 0 is until it is armed again
}

// HAServices is what a person wants done with guests.
type HAServices interface {
	// Move asks that a guest go to node: while it runs (kind "migrate") or by a stop and a start ("relocate").
	Move(ctx context.Context, sid, kind, node string) (HAMove, error)
	// StopService asks that a guest be stopped and stay so; after timeout it is stopped hard.
	StopService(ctx context.Context, sid string, timeout time.Duration) error
}

// HANodes is what a person wants of nodes, and of the cluster.
type HANodes interface {
	Maintenance(ctx context.Context, node string, on bool) error
	Disarm(ctx context.Context, d HADisarm) error
	// Arm ends it, of one node or, with "", of the cluster.
	Arm(ctx context.Context, node string) error
	// Label says in which rack and site a node stands; nil leaves it.
	Label(ctx context.Context, node string, rack, site *string) error
	// EndNode ends this node in order: its guests leave by the policy of datacenter.cfg, then it goes down. It returns when that has begun.
	EndNode(ctx context.Context, reboot bool) error
	// DrainNode ends this node as EndNode does, but leaves the machine to the caller: it returns when that may go down.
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

// HAFencing is ha/fence.cfg and what is behind it.
type HAFencing interface {
	FenceFile(ctx context.Context) (HAFenceFile, error)
	// SetFenceFile replaces the file; digest as in Edit.
	SetFenceFile(ctx context.Context, text, digest string) error
	// SetFenceMethod changes one section, or makes it where Section.Type is set and there is none. A secret that is not "" becomes its password
	// and its password-file in the same step; without one the password-file that is set must be there.
	SetFenceMethod(ctx context.Context, s Section, e Edit, secret string) error
	RemoveFenceMethod(ctx context.Context, id string) error
	// SetFenceSecret writes a password to priv/fence/<name>; "" deletes it. Nobody can read it back.
	SetFenceSecret(ctx context.Context, name, secret string) error
	FenceMethods(ctx context.Context) ([]HAFenceMethod, error)
	// FenceTest tries the methods of a node that is there and notes how it went. With switching the node, which must be empty, is really switched off.
	FenceTest(ctx context.Context, node string, switching bool) ([]HAFenceMethod, error)
}

// EmptyOptions bound what the guests that leave a node take together.
type EmptyOptions struct {
	Parallel     int   // moves at once
	MemoryMiB    int64 // of guests that move at once; 0 is no bound
	BandwidthMiB int64 // a second; 0 is no bound
}

// Emptying has the guests of a node leave while they run.
type Emptying interface {
	// Empty puts this node into maintenance and moves all that runs here to others. The task ends when nothing runs here any more, or
	// names what stays.
	Empty(ctx context.Context, o EmptyOptions) (upid string, err error)
}
