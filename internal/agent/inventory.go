package agent

import (
	"cmp"
	"context"
	"io"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/vm/qemu"
)

// inventoryDeps are the dependencies of [inventory].
type inventoryDeps struct {
	node      string
	mirror    *mirror.Mirror
	paths     Paths
	log       *slog.Logger
	files     guestFiles
	resources *resources
	roster    roster
	live      observer
	procs     *procs
	peers     *peers
}

// inventory shows the guests: what their files say, and what the nodes that own them see.
type inventory struct {
	inventoryDeps

	known atomic.Pointer[[]*nodeFiles] // as knownFiles last returned them
}

// newInventory returns a new [inventory]. It starts nothing.
func newInventory(d inventoryDeps) *inventory {
	return &inventory{inventoryDeps: d}
}

// List implements api.Guests. Nodes that do not answer within a second leave their guests "unknown".
func (v *inventory) List(ctx context.Context) ([]model.Guest, error) {
	var all []model.Guest
	for _, rows := range v.Hear(ctx)(ctx) {
		all = append(all, rows.Guests...)
	}
	slices.SortFunc(all, func(a, b model.Guest) int { return byID(a, b.VMID) })
	return all, nil
}

func rowOf(f guestFile) model.Guest {
	return model.Guest{
		VMID: f.id, Node: f.node, Name: f.conf.Name(), Status: "unknown", Lock: f.conf.Lock(),
		MemoryMiB: f.conf.MemoryMiB(), CPUs: cmp.Or(f.conf.VCPUs(), f.conf.Cores()*f.conf.Sockets()),
		Tags: strings.Join(f.conf.Tags(), ";"), Template: f.conf.Template(), Agent: f.conf.Agent(), DiskSize: bootDiskSize(f.conf),
	}
}

// askStatuses asks those online nodes that concern for their guests, at the same time. Those that do not answer are missing.
func (v *inventory) askStatuses(ctx context.Context, concern func(node string) bool) map[string][]model.Guest {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	out := map[string][]model.Guest{}
	for _, n := range v.roster.nodes() {
		if !concern(n.Name) || n.Name != v.node && !v.live.Online(n.Name) {
			continue
		}
		wg.Go(func() {
			rows, err := v.statusesOf(ctx, n.Name)
			if err != nil {
				v.log.Debug("guests of a node not known", "node", n.Name, "err", err)
				return
			}
			mu.Lock()
			defer mu.Unlock()
			out[n.Name] = rows
		})
	}
	wg.Wait()
	return out
}

func (v *inventory) statusesOf(ctx context.Context, node string) ([]model.Guest, error) {
	if node == v.node {
		return v.localGuests(ctx), nil
	}
	return callPeer[[]model.Guest](ctx, v.peers, node, "guests", struct{}{})
}

// ListLocal implements api.Guests.
func (v *inventory) ListLocal(ctx context.Context) ([]model.Guest, error) {
	return v.localGuests(ctx), nil
}

func (v *inventory) localGuests(ctx context.Context) []model.Guest {
	states := v.resources.states()
	files := v.files.local()
	rows := make([]model.Guest, len(files))
	var wg sync.WaitGroup
	for i, f := range files {
		wg.Go(func() { // a QEMU that hangs holds nobody else up
			rows[i] = v.statusOf(ctx, f)
			rows[i].HA = string(states[f.id])
		})
	}
	wg.Wait()
	return rows
}

// statusOf asks the guest's QEMU, if there is one here.
func (v *inventory) statusOf(ctx context.Context, f guestFile) model.Guest {
	row := rowOf(f)
	row.Status = "stopped"
	p := v.procs.get(f.id)
	if p == nil {
		if err := v.procs.unadopted(f.id); err != nil {
			row.Status, row.Reason = "unknown", err.Error()
		}
		return row
	}
	info := p.Info()
	row.Status, row.PID, row.Uptime = "running", info.PID, int64(time.Since(info.Started).Seconds())
	row.Use = p.use()
	row.Frozen = v.procs.frozen(f.id)
	if vm := vmOf(p); vm != nil {
		vm.describe(ctx, &row)
	}
	return row
}

// Owner implements api.Guests.
func (v *inventory) Owner(_ context.Context, id model.VMID) (string, error) {
	f, err := v.files.owner(id)
	return f.node, err
}

// NextID implements api.Guests.
func (v *inventory) NextID(context.Context) (model.VMID, error) {
	next := model.MinVMID
	for _, f := range v.files.list() {
		if f.id == next {
			next++
		}
	}
	return next, nil
}

// Get implements api.Guests.
func (v *inventory) Get(ctx context.Context, id model.VMID) (model.Guest, error) {
	f, err := v.files.own(id)
	if err != nil {
		return model.Guest{}, err
	}
	row := v.statusOf(ctx, f)
	row.HA = string(v.resources.states()[id])
	return row, nil
}

// Config implements api.Guests.
func (v *inventory) Config(_ context.Context, id model.VMID) (api.GuestConfig, error) {
	f, err := v.files.owner(id)
	if err != nil {
		return api.GuestConfig{}, err
	}
	if f.err != nil {
		return api.GuestConfig{}, f.err
	}
	rows, err := pending.Rows(f.conf)
	if p := vmOf(v.procs.get(id)); p != nil {
		for i := range rows {
			if rows[i].Waits() {
				rows[i].Why = whyLater(p.Spec(), f.conf, rows[i].Key)
			}
		}
	}
	return api.GuestConfig{Values: f.conf.Values(), Keys: f.conf.Keys(), Digest: pveconf.Digest(f.raw), Node: f.node, Rows: rows}, err
}

// Console implements api.Guests.
func (v *inventory) Console(ctx context.Context, id model.VMID, port string) (io.ReadWriteCloser, error) {
	if _, err := v.files.own(id); err != nil {
		return nil, err
	}
	if v.procs.get(id) == nil && v.procs.unadopted(id) == nil {
		return nil, model.Errorf(model.ErrNotFound, "guest %s is stopped and has no console: start it with `sauh vm start %s`", id, id)
	}
	return qemu.Console(ctx, v.paths.qemuRun(), id, port)
}
