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
)

// HealthDeps are the dependencies of [Health].
type HealthDeps struct {
	Node     string
	Log      *slog.Logger
	Store    store.Store
	Mirror   *storecache.Mirror
	Liveness fencing.Liveness
	Bridge   string // that of guests whose configuration names none
	ProbeDir string // directory of the probes' locks
	// Command probes the storage at the place that is added to it; nil probes none.
	Command []string
	// Place is where this node has a storage: a directory, or what a driver's Place says; "" if it is not to be probed.
	Place func(pveconf.Storage) string
	// Activate mounts the named storage, if it needs that.
	Activate func(context.Context, string) error
	// Mark tells this node's probes from those of others on the same storage.
	Mark string
	Held func(model.VMID) string
	// NetworkChanging reports whether a network change is on trial. Its rollback repairs what it breaks, so no guest
	// should leave for that.
	NetworkChanging func() bool
	// Settled says why it is open on which node the guest goes on; nil if it is this one.
	Settled func(model.VMID, *guest.Process) error
	Retry   time.Duration // RetryInterval
	Renew   time.Duration // the lease's renewal interval
	Wake    func()
	// NoSpace is told of a guest that stands still because its storage has no space; nil for nobody. It does not block.
	NoSpace func(model.VMID)
	// LostLocks is sys.HasLostLocks, and Restart restarts a guest for which it is true.
	LostLocks func(pid int, path string) bool
	Restart   func(ctx context.Context, id model.VMID, p *guest.Process, why string) error
	Panics    PanicRecords
	Clock     func() time.Duration
}

// Health watches what guests need, and tells the manager in ha/health/<node> what is lost. It also watches
// each guest's QEMU and guest agent, for the worker.
type Health struct {
	HealthDeps

	needs  *needs
	watch  *health.Node
	state  func() health.State // watch's
	doubts func() []string     // likewise
	back   func() []string     // likewise: what is lost and may be back
	alone  time.Duration       // when it was last seen that this node could not reach the cluster, on clock
}

// NewHealth returns a new [Health]. It starts nothing.
func NewHealth(d HealthDeps) *Health {
	watch := health.New(health.Config{
		Params: corehealth.DefaultParams(), Look: health.Bridges, Log: d.Log.With("part", "health"), Changed: func(health.State) {},
		Open: func(t health.Target) health.Prober {
			child := health.NewChild(t.Command, filepath.Join(d.ProbeDir, t.Name+".probe"))
			return health.Activating(child, func(ctx context.Context) error { return d.Activate(ctx, t.Name) })
		},
	})
	return &Health{
		HealthDeps: d, needs: newNeeds(d.Node, d.Bridge),
		watch: watch, state: watch.State, doubts: watch.Doubts, back: watch.Returning,
	}
}

const (
	// healthPace is how often it is looked what is to be watched, and whether the record says what is so.
	healthPace = time.Second
	// healthAfter is how long the node's renewals must have come through before a loss is told: a node that was cut off sees
	// its own cables as down for ten seconds more after they are back. healthAlone is the age of the last renewal that says that it is
	// cut off; a link counts as down after three seconds.
	healthAfter = 15 * time.Second
	healthAlone = 2 * time.Second
)

// Run watches until ctx is done.
func (h *Health) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { h.watch.Run(ctx) })
	h.alone = h.Clock()
	h.setTargets() // so that the first record keeps what an earlier agent reported as lost
	for ctx.Err() == nil {
		h.step(ctx)
		state.Sleep(ctx, healthPace)
	}
}

// step publishes before it adds targets. A storage that has just got its first guest then has until the next step to
// answer its first probe; reporting it as unconfirmed would cancel a migration to this node.
func (h *Health) step(ctx context.Context) {
	h.publish(ctx, h.sure())
	h.setTargets()
}

// setTargets keeps the current targets if the configuration cannot be read.
func (h *Health) setTargets() {
	if targets, bridges, err := h.wanted(); err == nil {
		h.watch.Set(targets, bridges)
	}
}

// sure says whether what is seen as lost is no trace of this node's own absence. It is asked all the time.
func (h *Health) sure() bool {
	now := h.Clock()
	if at, ok := h.Liveness.Renewed(h.Node); !ok || now-at > max(healthAlone, 2*h.Renew) || h.NetworkChanging() {
		h.alone = now
	}
	return now-h.alone >= healthAfter
}

// wanted lists the storages that this node may use and any guest of the cluster does, so that what is lost is known before a guest is sent
// here and after the last one left, and the bridges of this node's guests.
func (h *Health) wanted() (targets []health.Target, bridges []string, err error) {
	snap := h.Mirror.Snapshot()
	cfg, err := storecache.Decode(snap, state.StorageCfgKey, pveconf.ParseStorages)
	if err != nil || (state.Roster{Mirror: h.Mirror}).IsWitness(h.Node) {
		return nil, nil, err
	}
	said, _ := storecache.Get[ha.NodeHealth](snap, model.HAHealthPrefix+h.Node) // what cannot be read has lost nothing
	used, bridges := h.needs.at(snap)
	for _, s := range cfg.Value {
		if h.Command == nil || !used[s.ID] || s.Unsupported != "" || s.Disable || !s.OnNode(h.Node) {
			continue
		}
		if place := h.Place(s); place != "" {
			targets = append(targets, health.Target{
				Name: s.ID, Command: append(slices.Clone(h.Command), place, h.Mark), Lost: slices.Contains(said.Value.Lost, s.ID),
			})
		}
	}
	return targets, bridges, nil
}

// publish has the record say what is so. Of a storage a doubt is told at once, and its loss if sure; what is on record as lost stays that until there is no
// doubt of it. A network is told only if sure.
func (h *Health) publish(ctx context.Context, sure bool) {
	key := model.HAHealthPrefix + h.Node
	rec, err := storecache.Get[ha.NodeHealth](h.Mirror.Snapshot(), key)
	said := rec.Value
	is, doubts := h.state(), h.doubts()
	want := ha.NodeHealth{}
	for _, s := range is.Storages {
		if sure {
			want.Lost = append(want.Lost, s.Name)
		}
	}
	for _, s := range doubts {
		switch {
		case slices.Contains(want.Lost, s):
		case slices.Contains(said.Lost, s):
			want.Lost = append(want.Lost, s)
		default:
			want.Doubt = append(want.Doubt, s)
		}
	}
	slices.Sort(want.Lost)
	for _, s := range h.back() {
		if slices.Contains(want.Lost, s) {
			want.Returning = append(want.Returning, s)
		}
	}
	switch {
	case !sure:
		want.NetworkDown = said.NetworkDown
	case len(is.Networks) > 0:
		want.NetworkDown = is.Networks[0].Name
	}
	if err == nil && reflect.DeepEqual(said, want) {
		return
	}
	op := store.Put(key, state.MustJSON(want))
	if len(want.Lost)+len(want.Doubt) == 0 && want.NetworkDown == "" {
		op = store.Delete(key)
	}
	if _, err := h.Store.Txn(ctx, store.Txn{If: []store.Cond{{Key: key, Revision: rec.Revision}}, Then: []store.Op{op}}); err != nil {
		return // it is tried again
	}
	if !slices.Equal(said.Lost, want.Lost) || said.NetworkDown != want.NetworkDown {
		h.Log.Warn("node health changed", "lost", want.Lost, "network_down", want.NetworkDown, "findings", is)
	}
}

// WatchGuest watches one guest until ctx is done or its process ended.
func (h *Health) WatchGuest(ctx context.Context, id model.VMID, p *qemuvm.VM) {
	ctx, cancel := context.WithCancel(ctx)
	failed := make(chan struct{}, 1)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() { h.halted(ctx, id, p, failed) })
	g := health.Guest{
		Params: corehealth.DefaultParams(), QEMU: remembering{qemuvm.Follower{VM: p}, h.Panics.has(id, p.Facts()), p.PanickedAtSource}, Held: func() string { return h.excuse(id) },
		Changed: func(c corehealth.Condition) {
			p.Entry.Condition.Store(&c)
			if c.Sick != corehealth.Well {
				h.Log.Warn("guest is unhealthy", "vmid", id, "condition", c.Sick, "why", c.Reason)
			}
			if err := h.Panics.set(id, p.Facts(), c.Sick == corehealth.SickPanicked); err != nil {
				h.Log.Warn("cannot record the guest's panic state, it may be lost if the agent restarts", "vmid", id, "err", err)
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
		_ = h.Panics.set(id, p.Facts(), false) // what stays behind is about a process that is no more
	}
}

// GuestError counts an I/O error of a guest against its storage, and has that probed at once.
func (h *Health) GuestError(storage, guest, reason string) {
	h.watch.GuestError(storage, guest, reason)
}

// Current returns the storages and networks that this node has lost.
func (h *Health) Current() health.State { return h.state() }

// excuse returns why a guest's silence does not count, or "".
func (h *Health) excuse(id model.VMID) string {
	if h.NetworkChanging() {
		return "network change"
	}
	return h.Held(id)
}

// ConfirmStorages is [health.Node.Confirm] for the shared storages.
func (h *Health) ConfirmStorages() map[string]time.Time {
	probed := h.watch.Confirm()
	cfg, _ := storecache.Decode(h.Mirror.Snapshot(), state.StorageCfgKey, pveconf.ParseStorages) // if invalid, all count
	for _, s := range cfg.Value {
		if !s.Shared {
			delete(probed, s.ID)
		}
	}
	return probed
}

// Latencies returns the usual probe latency of each storage.
func (h *Health) Latencies() map[string]time.Duration { return h.watch.Usual() }
