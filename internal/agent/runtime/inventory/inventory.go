package inventory

import (
	"cmp"
	"context"
	"io"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/vm/qemu"
)

// Deps are the dependencies of [Inventory].
type Deps struct {
	Node      string
	Cache     *storecache.Cache
	Paths     nodeconfig.Paths
	Log       *slog.Logger
	Files     state.Guests
	Resources *guest.Resources
	Roster    state.Roster
	Liveness  guest.Observer
	Processes *guest.Table
	Peers     *peer.Client
	Store     store.Store
	Storages  *storages.Service
	// BackupIDs returns the guest IDs of the backups on a storage.
	BackupIDs func(ctx context.Context, storage string) ([]model.VMID, error)
	// ContainerPending returns why the pending change of a key cannot be applied to a running container.
	ContainerPending func(id model.VMID, conf *pveconf.Guest, key string) string
}

// Inventory lists guests, combining their configurations with the status that their nodes report.
type Inventory struct {
	Deps

	known atomic.Pointer[[]*nodeFiles] // the last result of knownFiles

	mu    sync.Mutex
	scans map[string]*scan // by storage
}

// New returns a new [Inventory]. It starts nothing.
func New(d Deps) *Inventory {
	return &Inventory{Deps: d, scans: map[string]*scan{}}
}

// List implements api.Guests. The guests of a node that does not respond within a second have the status "unknown".
func (v *Inventory) List(ctx context.Context) ([]model.Guest, error) {
	var all []model.Guest
	for _, rows := range v.PollRunState(ctx)(ctx) {
		all = append(all, rows.Guests...)
	}
	slices.SortFunc(all, func(a, b model.Guest) int { return byID(a, b.VMID) })
	return all, nil
}

func rowOf(f state.Guest) model.Guest {
	row := model.Guest{
		VMID: f.ID, Node: f.Node, Name: f.Config.Name(), Status: "unknown", Lock: f.Config.Lock(),
		MemoryMiB: f.Config.MemoryMiB(), CPUs: cmp.Or(f.Config.VCPUs(), f.Config.Cores()*f.Config.Sockets()),
		Tags: strings.Join(f.Config.Tags(), ";"), Template: f.Config.Template(), Agent: f.Config.Agent(),
		DiskSize: guest.BootDiskSize(f.Config),
		Serial:   len(f.Config.Serials()) > 0,
	}
	if f.Kind() == model.CT {
		c := f.Config.Container()
		// without a cores limit, the container's node fills in its own CPU count
		row.Type, row.CPUs, row.SwapMiB = model.CT.Type(), c.Cores, c.SwapMiB
	}
	if row.BalloonMinMiB, _ = f.Config.BalloonMiB(); row.BalloonMinMiB > 0 {
		row.Shares = f.Config.Shares()
	}
	return row
}

// queryStatuses concurrently gets the guest statuses of the online nodes that match include. Nodes that do not respond
// are omitted.
func (v *Inventory) queryStatuses(ctx context.Context, include func(node string) bool) map[string][]model.Guest {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	out := map[string][]model.Guest{}
	for _, n := range v.Roster.Nodes() {
		if !include(n.Name) || n.Name != v.Node && !v.Liveness.Online(n.Name) {
			continue
		}
		wg.Go(func() {
			rows, err := v.statusesOf(ctx, n.Name)
			if err != nil {
				v.Log.Debug("cannot get guest status from node", "node", n.Name, "err", err)
				return
			}
			mu.Lock()
			defer mu.Unlock()
			out[n.Name] = slices.Clone(rows) // without the decoder's spare capacity
		})
	}
	wg.Wait()
	return out
}

func (v *Inventory) statusesOf(ctx context.Context, node string) ([]model.Guest, error) {
	if node == v.Node {
		return v.localGuests(ctx), nil
	}
	return v.Peers.Call[[]model.Guest](ctx, node, "guests", struct{}{})
}

// ListLocal implements api.Guests.
func (v *Inventory) ListLocal(ctx context.Context) ([]model.Guest, error) {
	return v.localGuests(ctx), nil
}

func (v *Inventory) localGuests(ctx context.Context) []model.Guest {
	states := v.Resources.States()
	files := v.Files.Local()
	rows := make([]model.Guest, len(files))
	var wg sync.WaitGroup
	for i, f := range files {
		wg.Go(func() { // a hung QEMU must not delay the others
			rows[i] = v.statusOf(ctx, f)
			rows[i].HA = string(states[f.ID])
		})
	}
	wg.Wait()
	return rows
}

// statusOf asks the guest's runtime if the guest is running.
func (v *Inventory) statusOf(ctx context.Context, f state.Guest) model.Guest {
	row := rowOf(f)
	row.Status, row.CPUs = "stopped", cmp.Or(row.CPUs, runtime.NumCPU())
	if _, migrating := v.Cache.Snapshot().Get(model.IntentPrefix + f.ID.String()); migrating && row.Lock == "" {
		row.Lock = "migrate" // Proxmox VE writes this lock into the configuration, and clients wait until it is gone
	}
	p := v.Processes.Get(f.ID)
	if p == nil {
		if err := v.Processes.Unknown(f.ID); err != nil {
			row.Status, row.Reason = "unknown", err.Error()
		}
		return row
	}
	info := p.Info()
	row.Status, row.PID = "running", info.PID
	row.Uptime = max(int64(time.Since(cmp.Or(info.Booted, info.Started)).Seconds()), 0) // the nodes' clocks may differ
	if info.MovingTo != nil {
		row.MovingTo = info.MovingTo.Volume
	}
	row.Use = p.Usage()
	row.Frozen = v.Processes.Frozen(f.ID)
	if m, ok := p.As[guest.Meter](); ok {
		m.Describe(ctx, &row)
	}
	return row
}

// Owner implements api.Guests.
func (v *Inventory) Owner(_ context.Context, id model.VMID) (string, error) {
	f, err := v.Files.Owner(id)
	return f.Node, err
}

// Kind implements api.Guests.
func (v *Inventory) Kind(id model.VMID) model.GuestKind { return v.Files.Kind(id) }

// Get implements api.Guests.
func (v *Inventory) Get(ctx context.Context, id model.VMID) (model.Guest, error) {
	f, err := v.Files.Own(id)
	if err != nil {
		return model.Guest{}, err
	}
	row := v.statusOf(ctx, f)
	row.HA = string(v.Resources.States()[id])
	return row, nil
}

// Config implements api.Guests.
func (v *Inventory) Config(_ context.Context, id model.VMID) (api.GuestConfig, error) {
	f, err := v.Files.Owner(id)
	if err != nil {
		return api.GuestConfig{}, err
	}
	if f.Err != nil {
		return api.GuestConfig{}, f.Err
	}
	rows, err := pending.Rows(f.Config)
	if p := qemuvm.Of(v.Processes.Get(id)); p != nil {
		for i := range rows {
			if rows[i].IsPending() {
				rows[i].Why = qemuvm.PendingReason(p.Spec(), f.Config, rows[i].Key)
			}
		}
	}
	for i := range rows {
		if rows[i].IsPending() && f.Kind() == model.CT {
			rows[i].Why = v.ContainerPending(id, f.Config, rows[i].Key)
		}
	}
	conf := api.GuestConfig{
		Values: f.Config.Values(), Keys: f.Config.Keys(), Digest: pveconf.GuestDigest(f.Raw), Node: f.Node, Rows: rows,
		Kind: f.Kind(),
	}
	if conf.Kind == model.CT {
		conf.Raw = f.Config.Container().Raw
	}
	return conf, err
}

// Console implements api.Guests.
func (v *Inventory) Console(ctx context.Context, id model.VMID, port string) (io.ReadWriteCloser, error) {
	f, err := v.Files.Own(id)
	if err != nil {
		return nil, err
	}
	if c, ok := v.Processes.Get(id).As[guest.Console](); ok {
		return c.Console(ctx, f.Config, port)
	}
	if v.Processes.Unknown(id) == nil {
		return nil, model.Errorf(model.ErrNotFound,
			"guest %s is stopped and has no console; start it with `%s start %[1]s`",
			id, v.Files.Kind(id).Command())
	}
	// a QEMU to which the node could not reattach still has its consoles
	return qemu.Console(ctx, v.Paths.QEMURun(), id, port)
}
