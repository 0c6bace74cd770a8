package nodestatus

import (
	"context"
	"log/slog"
	"path/filepath"
	"reflect"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/ha/fencing"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	corehealth "sauh.dev/sauh/internal/core/health"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ha/health"
	"sauh.dev/sauh/internal/host/wait"
)

// HealthDeps are the dependencies of [Health].
type HealthDeps struct {
	Node     string
	Log      *slog.Logger
	Store    store.Store
	Cache    *storecache.Cache
	Liveness fencing.Liveness
	Bridge   string // the default bridge of guests
	ProbeDir string // directory of the probes' locks
	// Command probes a storage, whose location is appended to it; nil disables probes.
	Command []string
	// Location returns a storage's location on this node: a directory, or the result of its driver's Place method. ""
	// means that the storage is not probed.
	Location func(pveconf.Storage) string
	// Activate mounts the named storage, if it needs that.
	Activate func(context.Context, string) error
	// ProbeName distinguishes this node's probes from those of other nodes on the same storage.
	ProbeName string
	// PauseReason returns why a guest is not expected to respond, such as an operation that holds its lock, or "".
	PauseReason func(model.VMID) string
	// NetworkChanging reports whether a network change is applied but not yet confirmed. If it breaks something, it is
	// rolled back, so no guest should be migrated because of it.
	NetworkChanging func() bool
	// CheckSettled returns an error if it is still undecided whether the guest continues on this node.
	CheckSettled func(model.VMID, *guest.Process) error
	Retry        time.Duration // RetryInterval
	Renew        time.Duration // the lease's renewal interval
	Wake         func()
	// NoSpace, if set, is called for a guest that is paused because its storage is full. It must not block.
	NoSpace func(model.VMID)
	// LostLocks reports whether the NFS server has dropped a process's locks on a file (see sys.HasLostLocks). Restart
	// restarts such a guest.
	LostLocks func(pid int, path string) bool
	Restart   func(ctx context.Context, id model.VMID, p *guest.Process, why string) error
	Panics    PanicRecords
	Clock     func() time.Duration
}

// Health watches the storages and bridges that guests need, and publishes their faults in ha/health/<node> for the
// manager. It also watches each guest's QEMU and guest agent for the worker. A storage or network that has failed on
// this node is called lost, and such a fault a loss.
type Health struct {
	HealthDeps

	needs       *needs
	monitor     *health.Node
	state       func() health.State // monitor.State
	unconfirmed func() []string     // monitor.Unconfirmed
	recovering  func() []string     // monitor.Recovering
	isolatedAt  time.Duration       // when this node was last seen to be isolated, on Clock
}

// NewHealth returns a new [Health]. It starts nothing.
func NewHealth(d HealthDeps) *Health {
	monitor := health.New(health.Config{
		Params: corehealth.DefaultParams(), ReadBridges: health.Bridges, Log: d.Log.With("part", "health"),
		Changed: func(health.State) {},
		Open: func(t health.Target) health.Prober {
			child := health.NewChild(t.Command, filepath.Join(d.ProbeDir, t.Name+".probe"))
			return health.WithActivation(child, func(ctx context.Context) error { return d.Activate(ctx, t.Name) })
		},
	})
	return &Health{
		HealthDeps: d, needs: newNeeds(d.Node, d.Bridge),
		monitor: monitor, state: monitor.State, unconfirmed: monitor.Unconfirmed, recovering: monitor.Recovering,
	}
}

const (
	// healthInterval is how often the targets and the record are updated.
	healthInterval = time.Second
	// confirmAfter is how long the node's renewals must have been succeeding before it reports a loss, because a node
	// that was isolated sees its links as down for ten more seconds. isolatedAfter is the age of the last renewal at
	// which the node counts as isolated. It is below the three seconds after which a link counts as down.
	confirmAfter  = 15 * time.Second
	isolatedAfter = 2 * time.Second
)

// Run watches until ctx is done.
func (h *Health) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { h.monitor.Run(ctx) })
	h.isolatedAt = h.Clock()
	h.setTargets() // so that the first record keeps the losses that were reported before the agent restarted
	for ctx.Err() == nil {
		h.step(ctx)
		wait.Sleep(ctx, healthInterval)
	}
}

// step publishes before it adds targets. A storage that has just got its first guest then has until the next step to
// answer its first probe; reporting it as unconfirmed would cancel a migration to this node.
func (h *Health) step(ctx context.Context) {
	h.publish(ctx, h.canReportLosses())
	h.setTargets()
}

// setTargets keeps the current targets if the configuration cannot be read.
func (h *Health) setTargets() {
	if targets, bridges, err := h.targets(); err == nil {
		h.monitor.Set(targets, bridges)
	}
}

// canReportLosses reports whether this node has been connected long enough that observed losses cannot be an effect of
// its own isolation. It must be called at every step.
func (h *Health) canReportLosses() bool {
	now := h.Clock()
	if at, ok := h.Liveness.Renewed(h.Node); !ok || now-at > max(isolatedAfter, 2*h.Renew) || h.NetworkChanging() {
		h.isolatedAt = now
	}
	return now-h.isolatedAt >= confirmAfter
}

// targets lists what to watch: the bridges of this node's guests, and this node's storages that any guest of the
// cluster uses. A loss is thus known before a guest is sent here, and after the last one has left.
func (h *Health) targets() (targets []health.Target, bridges []string, err error) {
	snap := h.Cache.Snapshot()
	cfg, err := storecache.Decode(snap, state.StorageCfgKey, pveconf.ParseStorages)
	if err != nil || (state.Roster{Cache: h.Cache}).IsWitness(h.Node) {
		return nil, nil, err
	}
	// a record that cannot be decoded counts as healthy
	stored, _ := storecache.Get[ha.NodeHealth](snap, model.HAHealthPrefix+h.Node)
	used, bridges := h.needs.at(snap)
	for _, s := range cfg.Value {
		if h.Command == nil || !used[s.ID] || s.Unsupported != "" || s.Disable || !s.OnNode(h.Node) {
			continue
		}
		if place := h.Location(s); place != "" {
			targets = append(targets, health.Target{
				Name: s.ID, Command: append(slices.Clone(h.Command), place, h.ProbeName),
				Lost: slices.Contains(stored.Value.Lost, s.ID),
			})
		}
	}
	return targets, bridges, nil
}

// publish updates the record. A storage whose probes have not confirmed that it works is reported at once, as
// Unconfirmed. A lost storage or network is reported only if reportLosses is set. A storage that is recorded as lost
// stays so until its probes confirm it again.
func (h *Health) publish(ctx context.Context, reportLosses bool) {
	key := model.HAHealthPrefix + h.Node
	rec, err := storecache.Get[ha.NodeHealth](h.Cache.Snapshot(), key)
	stored := rec.Value
	current, unconfirmed := h.state(), h.unconfirmed()
	want := ha.NodeHealth{}
	for _, s := range current.Storages {
		if reportLosses {
			want.Lost = append(want.Lost, s.Name)
		}
	}
	for _, s := range unconfirmed {
		switch {
		case slices.Contains(want.Lost, s):
		case slices.Contains(stored.Lost, s):
			want.Lost = append(want.Lost, s)
		default:
			want.Unconfirmed = append(want.Unconfirmed, s)
		}
	}
	slices.Sort(want.Lost)
	for _, s := range h.recovering() {
		if slices.Contains(want.Lost, s) {
			want.Returning = append(want.Returning, s)
		}
	}
	switch {
	case !reportLosses:
		want.NetworkDown = stored.NetworkDown
	case len(current.Networks) > 0:
		want.NetworkDown = current.Networks[0].Name
	}
	if err == nil && reflect.DeepEqual(stored, want) {
		return
	}
	op := store.Put(key, state.MustJSON(want))
	if len(want.Lost)+len(want.Unconfirmed) == 0 && want.NetworkDown == "" {
		op = store.Delete(key)
	}
	if _, err := h.Store.Txn(ctx, store.Txn{
		If: []store.Cond{{Key: key, Revision: rec.Revision}}, Then: []store.Op{op},
	}); err != nil {
		return // retried at the next step
	}
	if !slices.Equal(stored.Lost, want.Lost) || stored.NetworkDown != want.NetworkDown {
		h.Log.Warn("node health changed", "lost", want.Lost, "network_down", want.NetworkDown, "findings", current)
	}
}

// WatchGuest watches one guest until ctx is done or its process exits.
func (h *Health) WatchGuest(ctx context.Context, id model.VMID, p *qemuvm.VM) {
	ctx, cancel := context.WithCancel(ctx)
	failed := make(chan struct{}, 1)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() { h.resumeAfterErrors(ctx, id, p, failed) })
	g := health.Guest{
		Params: corehealth.DefaultParams(), QEMU: panicFollower{
			qemuvm.Follower{VM: p}, h.Panics.has(id, p.Facts()), p.PanickedAtSource,
		}, HoldReason: func() string { return h.holdReason(id) },
		Changed: func(c corehealth.Condition) {
			p.Entry.Condition.Store(&c)
			if c.Fault != corehealth.Healthy {
				h.Log.Warn("guest is unhealthy", "vmid", id, "condition", c.Fault, "why", c.Reason)
			}
			if err := h.Panics.set(id, p.Facts(), c.Fault == corehealth.FaultPanicked); err != nil {
				h.Log.Warn("cannot record the guest's panic state, it may be lost if the agent restarts", "vmid", id,
					"err", err)
			}
			h.Wake()
		},
		IOError: func(i corehealth.Incident) { h.ioError(id, p, i, failed) },
	}
	if p.Agent != nil {
		g.Agent = p.Agent
	}
	g.Run(ctx)
	if !p.Running() {
		_ = h.Panics.set(id, p.Facts(), false) // a leftover record would refer to an exited process
	}
}

// GuestError counts a guest's I/O error against its storage, and triggers a probe.
func (h *Health) GuestError(storage, guest, reason string) {
	h.monitor.GuestError(storage, guest, reason)
}

// Current returns the storages and networks that this node has lost.
func (h *Health) Current() health.State { return h.state() }

// holdReason returns the reason why a guest's missed guest agent pings should be ignored now, or "".
func (h *Health) holdReason(id model.VMID) string {
	if h.NetworkChanging() {
		return "network change"
	}
	return h.PauseReason(id)
}

// ConfirmStorages is [health.Node.Confirm] for the shared storages.
func (h *Health) ConfirmStorages() map[string]time.Time {
	probed := h.monitor.Confirm()
	// if the file is invalid, all storages count as shared
	cfg, _ := storecache.Decode(h.Cache.Snapshot(), state.StorageCfgKey, pveconf.ParseStorages)
	for _, s := range cfg.Value {
		if !s.Shared {
			delete(probed, s.ID)
		}
	}
	return probed
}

// Latencies returns the usual probe latency of each storage.
func (h *Health) Latencies() map[string]time.Duration { return h.monitor.MedianLatency() }
