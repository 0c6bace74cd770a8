// Package qemumigrate executes a live migration. It feeds events from QEMU, the store (the cluster's etcd) and the
// other node to the state machines of core/migrate, and executes their actions. It does not start QEMU, and knows
// nothing of the network, the guard (the node's self-fencing daemon) or HTTP; the agent (the per-node daemon) supplies
// those as functions.
//
// A migration exists while its migration record (model.Intent, "intent" in names) is in the store. Invariants: the
// target resumes the guest only after the commit that made it the owner, and the source only after the abort that
// deleted the migration record. A process resumes only with proof that its memory is current. core/migrate/DESIGN.md
// has the argument.
//
// Start reading with [Source] and [Target.Prepare]. Failed, cancelled and interrupted migrations all end in resolve.go.
package qemumigrate

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"time"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/vm/block"
	"sauh.dev/sauh/internal/vm/qmp"
)

// ErrAbandoned means that the agent stopped during a migration; see SourceDeps.Stopping. Nothing was undone, and the
// restarted agent resolves the migration in [Target.Recover].
var ErrAbandoned = errors.New("the agent is stopping; the migration will be resolved when it restarts")

// QEMU is a guest's process on this node.
type QEMU interface {
	// QMP returns the monitor connection, which is always the same one. If it ends, Deps.Find tells whether the process
	// still exists.
	QMP() *qmp.Conn
	// PutKeys writes text to a file keys.psk, along with the other TLS files that QEMU needs. Only this process and
	// root can read them. It returns the directory's path as the process sees it. The file is deleted with the process,
	// or by DropKeys.
	PutKeys(ctx context.Context, text string) (dir string, err error)
	// DropKeys deletes the key file and stops the relay, if they exist.
	DropKeys(ctx context.Context) error
	// PutDiskKeys is PutKeys for the disks' connections. DropKeys deletes that file too.
	PutDiskKeys(ctx context.Context, text string) (dir string, err error)
	// Listen passes the process a socket that listens on host, and returns the port. One QMP command can use name as
	// its address.
	Listen(ctx context.Context, host, name string) (port string, err error)
	// Connect passes the process a socket that one QMP command can use under name. The socket is an encrypted tunnel to
	// the process on another node that called Accept with the same key, over whichever of the addresses works at the
	// time. The tunnel ends with either process, and survives the agents.
	Connect(ctx context.Context, name, key string, addresses []string) error
	// Accept creates the other end of the tunnel. It listens on all hosts, and returns its addresses in the same order.
	Accept(ctx context.Context, name, key string, hosts []string) (addresses []string, err error)
	// SendThroughRelay connects to the relay at address, and starts a relay that encrypts the process's connections to
	// it. It returns the path of the Unix socket to which the process connects, and the relay's PID. The relay survives
	// the agent, and ends with the process or with DropKeys.
	SendThroughRelay(ctx context.Context, key, address string, s migrate.Stream) (socket string, pid int, err error)
	// ReceiveThroughRelay starts the other relay, which listens on host. It returns that port, and the path of the Unix
	// socket on which the process must listen.
	ReceiveThroughRelay(ctx context.Context, key, host string, s migrate.Stream) (socket, port string, err error)
	// CopyChanges is block.Monitor.CopyChanges for this process.
	CopyChanges(ctx context.Context, c block.Changes) error
	// WithUserfaultfd allows the process to open the userfaultfd that post-copy needs while f runs.
	WithUserfaultfd(f func() error) error
	// RefreshImages makes a target see all that the source wrote to shared images. It is called when this node owns the
	// guest, before the images are activated. It is idempotent, and does nothing on a source.
	RefreshImages(ctx context.Context) error
	// Disconnect removes the taps of a process that is about to be destroyed. Destroy removes those that remain.
	Disconnect(ctx context.Context)
	// Destroy terminates the process in any state, waits for it to exit, and removes its cgroup, guard registration,
	// taps and sockets. It is idempotent.
	Destroy(ctx context.Context) error
}

// StartRequest describes the QEMU process for an incoming migration.
type StartRequest struct {
	VMID model.VMID
	// Config is the guest's configuration, which is still under the source's path. It applies to the guest's next
	// start.
	Config []byte
	// Machine is the source's description of its running process. It is opaque to this package.
	Machine []byte
	// Protected means that the guest's cgroup must be registered with the guard before QEMU starts.
	Protected bool
	// Volumes maps the IDs of the source's local volumes to their replacements. Disks is PrepareRequest.Disks.
	Volumes map[string]string
	Disks   []Disk
}

// Peer is the agent of the other node. All calls are remote.
type Peer interface {
	// Prepare calls Target.Prepare.
	Prepare(ctx context.Context, r PrepareRequest) (PrepareResponse, error)
	// Abort calls Target.Abort.
	Abort(ctx context.Context, r AbortRequest) error
	// Confirm calls Target.Confirm.
	Confirm(ctx context.Context, r ConfirmRequest) error
	// Busy calls Target.Busy, which a source also serves.
	Busy(ctx context.Context, r BusyRequest) (bool, error)
}

// PrepareRequest asks the target to prepare for an incoming guest.
type PrepareRequest struct {
	VMID           model.VMID `json:"vmid"`
	Task           string     `json:"task"`
	IntentRevision int64      `json:"intent_revision"`
	// WasRunning means that the guest must run at the end. A paused guest arrives paused.
	WasRunning bool `json:"was_running"`
	// Machine is Request.Machine.
	Machine []byte `json:"machine,omitempty"`
	// Stream describes the memory stream, and Key is its secret if it is encrypted.
	Stream migrate.Stream `json:"stream"`
	Key    string         `json:"key,omitempty"`
	// Disks and Content are those of the Request, without the volumes that were already sent.
	Disks   []Disk            `json:"disks,omitempty"`
	Content map[string][]byte `json:"content,omitempty"`
	// Sent maps the source's IDs of the volumes that SourceDeps.Send has copied to their IDs on the target.
	Sent map[string]string `json:"sent,omitempty"`
}

// PrepareResponse says where the target's QEMU or its relay listens.
type PrepareResponse struct {
	Host string `json:"host,omitempty"`
	Port string `json:"port,omitempty"`
	// MPTCP is set if it listens for multipath TCP.
	MPTCP bool `json:"mptcp,omitempty"`
	// DisksPort is the port of its NBD server.
	DisksPort string `json:"disks_port,omitempty"`
	// Addresses are the result of QEMU.Accept. In post-copy, they replace Host and Port.
	Addresses []string `json:"addresses,omitempty"`
	// Sent is how many volumes of PrepareRequest.Sent the guest will have on the target. A source of the first release
	// refuses to migrate if it differs.
	Sent int `json:"sent,omitempty"`
}

// peers returns the addresses to which the source's QEMU or its relay connects.
func (a PrepareResponse) peers() (out []string) {
	for _, port := range []string{a.Port, a.DisksPort} {
		if port != "" {
			out = append(out, net.JoinHostPort(a.Host, port))
		}
	}
	return out
}

// AbortRequest tells the target that the source has given up.
type AbortRequest struct {
	VMID   model.VMID `json:"vmid"`
	Task   string     `json:"task"`
	Reason string     `json:"reason"`
}

// ConfirmRequest confirms that the source's QEMU cannot resume by itself; see migrate.Target.NeedsConfirmation.
type ConfirmRequest struct {
	VMID model.VMID `json:"vmid"`
	Task string     `json:"task"`
}

// BusyRequest asks a node whether it is still working on a guest's migration.
type BusyRequest struct {
	VMID model.VMID `json:"vmid"`
}

// LocalState is the state file of a migration on one node. It describes a process, so it survives a restart of the
// agent but not a reboot.
type LocalState struct {
	Role           migrate.Role `json:"role"`
	Task           string       `json:"task"`
	IntentRevision int64        `json:"intent_revision"`
	WasRunning     bool         `json:"was_running"`
	// Postcopy is migrate.Stream.Postcopy. After the switch, the guest needs both nodes until all memory has arrived.
	Postcopy bool `json:"postcopy,omitempty"`
	// Other is the other node, and OtherEpoch its epoch (a counter that rises each time it is fenced) in the migration
	// record.
	Other      string `json:"other,omitempty"`
	OtherEpoch uint64 `json:"other_epoch,omitempty"`
	// Peers are the addresses to which the source's QEMU or its relay connects, as host:port.
	Peers []string `json:"peers,omitempty"`
	// Disks is set on a source that mirrors disks. Volumes is StartRequest.Volumes, on the target.
	Disks   bool              `json:"disks,omitempty"`
	Volumes map[string]string `json:"volumes,omitempty"`
}

// StateStore keeps one LocalState for each guest. A directory that is empty after a reboot is sufficient; see StateDir.
type StateStore interface {
	Save(id model.VMID, n LocalState) error
	// Load returns model.ErrNotFound if there is no state.
	Load(id model.VMID) (LocalState, error)
	// Remove is idempotent.
	Remove(id model.VMID) error
}

// Deps are the dependencies of both sides.
type Deps struct {
	Node   string // this node
	Store  store.Store
	States StateStore
	Claims *Claims // shared by the whole agent
	Config migrate.Config
	// Log writes a line to the task's log. It may be nil.
	Log func(id model.VMID, line string)
	// Find connects to the guest's process on this node. It returns model.ErrNotFound if there is none.
	Find func(ctx context.Context, id model.VMID) (QEMU, error)
	// CheckMultipath returns an error if this node's kernel cannot create multipath TCP sockets. Nil checks nothing.
	CheckMultipath func() error
}

// SourceDeps are the dependencies of the source.
type SourceDeps struct {
	Deps
	Peer Peer
	// Stopping ends when the agent stops. The context of Source cannot signal that, because the user may have cancelled
	// it earlier.
	Stopping context.Context
	// Check returns an error if the guest cannot migrate because of the target, a storage, a bridge, memory, the
	// machine type, the CPU or the accelerator. It may be nil.
	Check func(ctx context.Context, r Request) error
	// Send copies an unused volume to the target, and returns its ID there. The target deletes it if Finished reports
	// that it is not the owner. Send may be nil if the request has no unused volumes.
	Send func(ctx context.Context, d Disk) (volume string, err error)
	// PID is the guest's process, whose connections the kernel paces unless it has a relay. With 0, only QEMU limits
	// the bandwidth.
	PID int
	// Progress receives QEMU's memory counters and the completed rounds about ten times a second. It must not block,
	// and may be nil. Disks report with storage.Progress, like any other copy.
	Progress func(model.Progress, []model.MigrationRound)
}

// TargetDeps are the dependencies of the target.
type TargetDeps struct {
	Deps
	// Listen has this node's addresses. The first is in the cluster network, where QEMU listens by default.
	Listen []string
	// Address returns this node's address in a network, which is given in CIDR form.
	Address func(network string) (string, error)
	// Peer returns the agent of another node: the source or, when a restarted agent adopts the source of a post-copy
	// migration, the target.
	Peer func(node string) Peer
	// BreakConnections shuts down the connections from a guest's process and its relay to peers without using QMP,
	// because QEMU may not respond while they exist. It may be nil.
	BreakConnections func(id model.VMID, peers []netip.AddrPort) error
	// Allocate creates a volume for each disk, and returns their IDs by those on the source. A volume is empty unless
	// content has an entry for the source's ID. The provider deletes the volumes if Finished reports that this node is
	// not the owner. Allocate is nil on a node that accepts no local disks.
	Allocate func(
		ctx context.Context, id model.VMID, disks []Disk, content map[string][]byte,
	) (map[string]string, error)
	// Start starts QEMU with -S -incoming defer. Nothing is left behind on an error.
	Start func(ctx context.Context, r StartRequest) (QEMU, error)
	// Protect puts a guest's running process under the guard. It is called if the guest got a protection record (the
	// store's record of which node may run an HA-managed guest) during the migration.
	Protect func(ctx context.Context, id model.VMID) error
	// Ready returns an error if this node must not run HA-managed guests now, because it has no valid lease or another
	// epoch. It is called just before the commit, and must not block. It may be nil.
	Ready func(ctx context.Context, id model.VMID) error
	// Commit may add conditions and operations to the commit. file is the guest's configuration. It may be nil.
	Commit func(ctx context.Context, txn *store.Txn, id model.VMID, file store.KV, consistency store.Read) error
	// Continued is called when this node owns a guest and has resumed it. It may be nil.
	Continued func(id model.VMID)
	// Finished is called at the end of each incoming migration. owner means that this node now owns the guest; Find
	// tells whether its process still exists. It may be nil.
	Finished func(id model.VMID, owner bool, reason string)
}

// Request describes one migration.
type Request struct {
	VMID   model.VMID
	Target string
	Task   string // UPID
	// Machine describes the running process, so that TargetDeps.Start can create a matching one.
	Machine []byte
	// Disks are the guest's local disks. The target must have access to every other volume that the guest needs.
	Disks []Disk
	// Content has the data of each read-only disk, by volume.
	Content map[string][]byte
	// StartTimeout is how long the target's QEMU may take to start, if that is longer than usual.
	StartTimeout time.Duration
}

// Timeouts and intervals for requests to QEMU, the store and the other agent.
const (
	// QEMU normally responds within a millisecond, but takes much longer on a busy host or while it translates a lot of
	// code.
	qmpTimeout = 10 * time.Second
	// A sample of the counters is not worth a long wait, because the next one follows soon.
	pollTimeout = 2 * time.Second
	// Ten samples a second look smooth to the user and put no load on QEMU.
	pollInterval = 100 * time.Millisecond
	// QEMU starts in less than a second if storage and network are healthy.
	prepareTimeout = 30 * time.Second
	// How often the source asks a target that is allocating volumes whether it is still working.
	askInterval = 5 * time.Second
	// The guest is paused meanwhile, and the confirmation is repeated.
	confirmTimeout = time.Second
	// The abort request is only an optimization, because the target also watches the migration record.
	abortTimeout = 2 * time.Second
	// How often the store is polled in addition to the watch, and how many consecutive failures indicate a lost quorum
	// rather than a leader election, which takes 1 to 2 s.
	storeInterval = time.Second
	noQuorumPolls = 3
)

func (d Deps) log(id model.VMID, line string) {
	if d.Log != nil {
		d.Log(id, line)
	}
}
