// Package qemumigrate carries a live migration out: it feeds what QEMU, the store and
// the other node say to the state machines of core/migrate and does what they answer.
// It starts no QEMU and knows no network, guard or HTTP: the agent lends it those as functions.
//
// Invariants: the target lets the guest go on only after the transaction that made
// it the owner, and the source only after the one that deleted the intent; no memory
// runs of which it is not proved that it is the guest's newest. Both rest on
// core/migrate/DESIGN.md.
//
// Start reading with [Source] and [Target.Prepare], then settle.go, which is what a failed, a
// cancelled and an interrupted migration share.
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

// ErrAbandoned is what a migration ends with when its agent is being stopped:
// nothing was undone, and Recover of the next agent goes on. SourceDeps.Stopping asks for it.
var ErrAbandoned = errors.New("the agent is stopping; the migration will be resolved when it restarts")

// QEMU is a guest's process on this node.
type QEMU interface {
	// QMP is the connection to it. It stays the same; when it is over the process is taken to be gone.
	QMP() *qmp.Conn
	// PutKeys puts text into a file keys.psk, and beside it what else QEMU needs, for this process to read and nobody else but root, and returns the name that the directory
	// has for the process. The file goes with the process, and with DropKeys.
	PutKeys(ctx context.Context, text string) (dir string, err error)
	// DropKeys removes the file; where there is none it does nothing.
	DropKeys(ctx context.Context) error
	// PutDiskKeys is PutKeys for the disks' connections, whose file DropKeys removes, too.
	PutDiskKeys(ctx context.Context, text string) (dir string, err error)
	// Listen gives this process a socket that listens at host, under a name that QMP commands may use for an address once, and returns the port.
	Listen(ctx context.Context, host, name string) (port string, err error)
	// Connect gives this process a socket under a name that one QMP command may use. What goes over it travels, encrypted, to the process on another node that has the
	// same key and was given its socket by Accept, over whichever of the addresses answers at the moment. It ends with either process, not with an agent.
	Connect(ctx context.Context, name, key string, addresses []string) error
	// Accept is the other end. It listens at all hosts, and returns its addresses in the same order.
	Accept(ctx context.Context, name, key string, hosts []string) (addresses []string, err error)
	// CopyChanges is block.Monitor.CopyChanges for this process.
	CopyChanges(ctx context.Context, c block.Changes) error
	// WithFaults lets the process open what it needs to fetch memory in post-copy while f runs.
	WithFaults(f func() error) error
	// RefreshImages makes a target see all that the source wrote to shared images. It is called when this node owns the
	// guest, before the images are activated. It is idempotent, and does nothing on a source.
	RefreshImages(ctx context.Context) error
	// Disconnect removes the taps of a process that is about to be destroyed. Destroy removes those that remain.
	Disconnect(ctx context.Context)
	// Destroy ends the process, whatever its state, waits until it is gone and
	// removes what was made for it: cgroup, guard's protection, tap, sockets. Twice is once.
	Destroy(ctx context.Context) error
}

// StartRequest asks for a process that waits for a guest.
type StartRequest struct {
	VMID model.VMID
	// Config is the guest's file, which is still under the source's path. It is for the guest's next start.
	Config []byte
	// Machine is what the source's agent said of the process that runs, in a form that is this package's no business.
	Machine []byte
	// Protected: the guard must have the guest's cgroup before QEMU starts.
	Protected bool
	// Volumes are those that take the place of the source's own, by the ids that they have there. Disks are PrepareRequest's.
	Volumes map[string]string
	Disks   []Disk
}

// Peer is the agent of the target, seen from the source. All calls are remote.
type Peer interface {
	// Prepare is answered by Target.Prepare.
	Prepare(ctx context.Context, r PrepareRequest) (PrepareAnswer, error)
	// Abort is answered by Target.Abort.
	Abort(ctx context.Context, r AbortRequest) error
	// Confirm is answered by Target.Confirm.
	Confirm(ctx context.Context, r ConfirmRequest) error
	// Busy is answered by Target.Busy, at a source as well.
	Busy(ctx context.Context, r BusyRequest) (bool, error)
}

// PrepareRequest travels to the target.
type PrepareRequest struct {
	VMID           model.VMID `json:"vmid"`
	Task           string     `json:"task"`
	IntentRevision int64      `json:"intent_revision"`
	// WasRunning: the guest shall run at the end. A paused guest arrives paused.
	WasRunning bool `json:"was_running"`
	// Machine is Request.Machine.
	Machine []byte `json:"machine,omitempty"`
	// Stream is how the memory will come, and Key its secret if it is secure.
	Stream migrate.Stream `json:"stream"`
	Key    string         `json:"key,omitempty"`
	// Disks and Content are Request's, without those that were sent.
	Disks   []Disk            `json:"disks,omitempty"`
	Content map[string][]byte `json:"content,omitempty"`
	// Sent are the volumes that the target got from SourceDeps.Send, by their ids at the source.
	Sent map[string]string `json:"sent,omitempty"`
}

// PrepareAnswer says where the target's QEMU listens.
type PrepareAnswer struct {
	Host string `json:"host,omitempty"`
	Port string `json:"port,omitempty"`
	// MPTCP: it listens for multipath TCP.
	MPTCP bool `json:"mptcp,omitempty"`
	// DisksPort is where it takes the disks.
	DisksPort string `json:"disks_port,omitempty"`
	// Addresses are those of QEMU.Accept, in post-copy, instead of Host and Port.
	Addresses []string `json:"addresses,omitempty"`
	// Sent is how many of PrepareRequest.Sent the guest will have there. A source of the first release
	// refuses to migrate if it differs.
	Sent int `json:"sent,omitempty"`
}

// peers are the addresses to which the source's process connects by itself.
func (a PrepareAnswer) peers() (out []string) {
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

// ConfirmRequest is the source's word that its QEMU cannot go on by itself; see migrate.Target.Word.
type ConfirmRequest struct {
	VMID model.VMID `json:"vmid"`
	Task string     `json:"task"`
}

// BusyRequest asks a node whether it is still at work on the move of a guest, when nothing else tells.
type BusyRequest struct {
	VMID model.VMID `json:"vmid"`
}

// Note is what a node remembers of a migration across a restart of its agent, but
// not across one of the machine: it is about a process.
type Note struct {
	Role           migrate.Role `json:"role"`
	Task           string       `json:"task"`
	IntentRevision int64        `json:"intent_revision"`
	WasRunning     bool         `json:"was_running"`
	// Postcopy is migrate.Stream's: after a switch the two nodes need one another until all of the memory is over.
	Postcopy bool `json:"postcopy,omitempty"`
	// Other is the other node, and OtherEpoch its epoch in the intent.
	Other      string `json:"other,omitempty"`
	OtherEpoch uint64 `json:"other_epoch,omitempty"`
	// Peers are where the source's process connects to, as host:port.
	Peers []string `json:"peers,omitempty"`
	// Disks: the source copies disks. Volumes is StartRequest's, on the target.
	Disks   bool              `json:"disks,omitempty"`
	Volumes map[string]string `json:"volumes,omitempty"`
}

// Notes keep one Note a guest. Files in a directory that a boot empties do; see DirNotes.
type Notes interface {
	Save(id model.VMID, n Note) error
	// Load returns model.ErrNotFound.
	Load(id model.VMID) (Note, error)
	// Remove of what is not there is no error.
	Remove(id model.VMID) error
}

// Deps is what both sides need.
type Deps struct {
	Node   string // this node
	Store  store.Store
	Notes  Notes
	Claims *Claims // the agent's
	Config migrate.Config
	// Log takes a line for the task's log; nil drops it.
	Log func(id model.VMID, line string)
	// Find returns this node's process of the guest, connected, or model.ErrNotFound.
	Find func(ctx context.Context, id model.VMID) (QEMU, error)
	// CheckMultipath returns an error if this node's kernel cannot create multipath TCP sockets. Nil checks nothing.
	CheckMultipath func() error
}

// SourceDeps is what the source needs besides.
type SourceDeps struct {
	Deps
	Peer Peer
	// Stopping ends when the agent stops. The context of Source cannot say that: the user may have ended it before.
	Stopping context.Context
	// Check says why the guest cannot move: target, storage, bridge, memory, machine
	// type, CPU, accelerator. Nil checks nothing.
	Check func(ctx context.Context, r Request) error
	// Send copies a disk that is Idle to the target and returns its id there. Whoever is told by Finished there that the guest is not the target's removes it. Nil for a request without such.
	Send func(ctx context.Context, d Disk) (volume string, err error)
	// PID is the guest's process, whose connections the kernel paces. With 0, only QEMU limits the bandwidth.
	PID int
	// Progress is told about ten times a second, with the rounds that are over; it must not block. May be nil.
	Progress func(model.MigrationProgress, []model.MigrationRound)
}

// TargetDeps is what the target needs besides.
type TargetDeps struct {
	Deps
	// Listen are this node's addresses, that in the cluster network, where QEMU waits for the memory, first.
	Listen []string
	// Address is this node's address in a network in CIDR form.
	Address func(network string) (string, error)
	// Peer reaches the source, and after a restart of the agent a target whose guest fetches its memory from this node.
	Peer func(node string) Peer
	// BreakConnections ends the connections of this node's process of a guest to peers without asking it: it may hear nothing as long as they stand. Nil does nothing.
	BreakConnections func(id model.VMID, peers []netip.AddrPort) error
	// Allocate makes a volume for each disk, empty or with what content has by the disk's id at the source, and returns their ids by those there. Whoever is told by
	// Finished that the guest is not this node's removes them. Nil for a node that takes no disks.
	Allocate func(ctx context.Context, id model.VMID, disks []Disk, content map[string][]byte) (map[string]string, error)
	// Start starts QEMU with -S -incoming defer. Nothing is left behind on an error.
	Start func(ctx context.Context, r StartRequest) (QEMU, error)
	// Protect puts the running process of a guest under the guard, for one that became protected under way.
	Protect func(ctx context.Context, id model.VMID) error
	// Ready says why this node must not let protected guests run now: no valid lease,
	// another epoch. It is asked just before the guest changes hands and must not block. Nil is always ready.
	Ready func(ctx context.Context, id model.VMID) error
	// Commit may add to the transaction that gives this node a guest, whose configuration is file. May be nil.
	Commit func(ctx context.Context, txn *store.Txn, id model.VMID, file store.KV, fresh store.Read) error
	// Continued is told that a guest is this node's now and goes on here. May be nil.
	Continued func(id model.VMID)
	// Finished is told the end of each guest's arrival: owner says that the guest is now this
	// node's, with its process running (or gone, which Find tells). May be nil.
	Finished func(id model.VMID, owner bool, reason string)
}

// Request names one migration.
type Request struct {
	VMID   model.VMID
	Target string
	Task   string // UPID
	// Machine describes the process that runs, for the target's Start, which has to make one like it.
	Machine []byte
	// Disks are those that only this node has. The guest must have no other volumes that it cannot do without at the target.
	Disks []Disk
	// Content is that of each medium among them, by its volume.
	Content map[string][]byte
	// StartTimeout is how long the target's QEMU may take to start, if that is longer than usual.
	StartTimeout time.Duration
}

// Deadlines of what is asked of QEMU and of the target's agent.
const (
	// QEMU answers in a millisecond; a busy machine, or one that translates a lot of code, takes its time.
	qmpTimeout = 10 * time.Second
	// A look at the counters is not worth waiting for: the next one comes soon.
	lookTimeout = 2 * time.Second
	// Ten looks a second are smooth to a person and no load for QEMU.
	lookEvery = 100 * time.Millisecond
	// Starting QEMU takes less than a second where nothing is wrong with storage or network.
	prepareTimeout = 30 * time.Second
	// How often a target that allocates disks is asked whether it is still at work.
	askEvery = 5 * time.Second
	// The guest stands still meanwhile, and the word is repeated.
	confirmTimeout = time.Second
	// Telling the target that it is over is a courtesy: it watches the intent itself.
	abortTimeout = 2 * time.Second
	// How often the store is asked besides being watched, and how many unanswered questions in
	// a row mean that the quorum is lost, not that a leader is elected (1 to 2 s).
	storeEvery = time.Second
	storeLost  = 3
)

func (d Deps) log(id model.VMID, line string) {
	if d.Log != nil {
		d.Log(id, line)
	}
}
