package nodestatus

import (
	"context"
	"log/slog"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/load"
	corememory "sauh.dev/sauh/internal/core/memory"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
)

// LoadDeps are the dependencies of [Load].
type LoadDeps struct {
	Node, BootID string
	Log          *slog.Logger
	Store        store.Store
	Cache        *storecache.Cache
	Paths        nodeconfig.Paths
	Processes    *guest.Table
	// Machine is the cgroup that contains everything on this node.
	Machine sys.Cgroup
	Memory  func() (total, available int64, err error)
	Clock   func() time.Duration
	// TuneKSM, if set, receives the memory readings from which KSM is tuned.
	TuneKSM func(corememory.Reading)
}

// Load measures the usage of this node and its guests, and publishes it in ha/load/<node> if placement uses it.
type Load struct {
	LoadDeps

	meter       load.Meter
	sourceUsage map[model.VMID]load.Use // the usage of incoming guests on their source nodes
	failed      bool                    // the last reading failed
}

// NewLoad returns a new [Load]. It starts nothing.
func NewLoad(d LoadDeps) *Load {
	return &Load{LoadDeps: d}
}

// Run measures until ctx is done.
func (l *Load) Run(ctx context.Context) {
	for ctx.Err() == nil {
		l.update(ctx)
		wait.Sleep(ctx, load.Interval)
	}
}

// update reads the counters once, and publishes significant changes.
func (l *Load) update(ctx context.Context) {
	for id, p := range l.Processes.List() {
		vm := qemuvm.Of(p)
		if vm == nil {
			continue
		}
		if err := vm.TrimLogs(); err != nil {
			l.Log.Warn("cannot limit guest output, it may exhaust the node's memory", "vmid", id, "err", err)
		}
	}
	snap := l.Cache.Snapshot()
	r, err := l.read(snap)
	if err != nil && !l.failed {
		l.Log.Warn("cannot measure node load, placing guests by their configured resources", "err", err)
	}
	if l.failed = err != nil; l.failed {
		return
	}
	l.meter.Read(l.Clock(), r)
	l.reportMemory(r)
	current, known := l.meter.Record(l.BootID)
	policy, err := state.PolicyIn(snap)
	if !known || err != nil || policy.PlacementMode != place.Dynamic {
		return
	}
	key := model.HALoadPrefix + l.Node
	stored, _ := storecache.Get[load.Record](snap, key) // an unreadable record is overwritten
	if stored.Value.NeedsUpdate(current) {
		// A failed write is retried at the next update.
		_, err := l.Store.Txn(ctx, store.Txn{
			If:   []store.Cond{{Key: key, Revision: stored.Revision}},
			Then: []store.Op{store.Put(key, state.MustJSON(current))},
		})
		l.Log.Debug("published node load", "load", current, "err", err)
	}
}

// reportMemory passes the memory readings to TuneKSM.
func (l *Load) reportMemory(r load.Reading) {
	total, available, err := l.Memory()
	if l.TuneKSM == nil || err != nil {
		return
	}
	m := corememory.Reading{TotalMiB: total >> 20, AvailableMiB: available >> 20}
	for _, g := range r.Guests {
		m.GuestsMiB += g.MemoryMiB
	}
	l.TuneKSM(m)
}

// read reads all counters, and skips a guest whose cgroup is being removed. A guest's memory is the resident memory of
// its processes, because the cgroup's figure would include the reclaimable page cache of its images.
func (l *Load) read(snap storecache.Snapshot) (load.Reading, error) {
	cpu, err := l.Machine.CPUTime()
	if err != nil {
		return load.Reading{}, err
	}
	total, available, err := l.Memory()
	if err != nil {
		return load.Reading{}, err
	}
	r := load.Reading{
		Node: load.Counter{CPU: cpu, MemoryMiB: (total - available) >> 20}, Guests: map[model.VMID]load.Counter{},
		Previous: l.sourceUsage,
	}
	l.sourceUsage = map[model.VMID]load.Use{}
	for id, p := range l.Processes.List() {
		if p.Incoming.Load() {
			if u, ok := sourceUsage(snap, id); ok {
				l.sourceUsage[id] = u
			}
			continue
		}
		group := sys.Cgroup(l.Paths.CgroupOf(id.String()))
		cpu, err := group.CPUTime()
		pids, perr := group.Procs()
		if err != nil || perr != nil {
			continue
		}
		p.CPU.Record(l.Clock(), cpu)
		c := load.Counter{CPU: cpu}
		for _, pid := range pids {
			if bytes, err := sys.ProcessMemory(pid); err == nil {
				c.MemoryMiB += bytes >> 20
			}
		}
		r.Guests[id] = c
	}
	return r, nil
}

// sourceUsage returns an incoming guest's usage as published by its source node.
func sourceUsage(snap storecache.Snapshot, id model.VMID) (load.Use, bool) {
	intent, err := storecache.Get[model.Intent](snap, model.IntentPrefix+id.String())
	if err != nil {
		return load.Use{}, false
	}
	sourceLoad, _ := storecache.Get[load.Record](snap, model.HALoadPrefix+intent.Value.Source) // only an estimate
	u, ok := sourceLoad.Value.Guests[id]
	return u, ok
}
