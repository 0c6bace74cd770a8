package guesttest

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/agent/runtime/lxcct"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/vnet"
	"sauh.dev/sauh/internal/vm/qemu"
	"sauh.dev/sauh/internal/vm/qmp/qmptest"
)

// Host describes the machine of a node.
type Host struct {
	Name      string
	MemoryMiB int64
	Bridges   []string
	IsOn      func() bool
}

type host struct {
	Host
	processes *Processes
}

// Install keeps an agent away from the network and the memory of the machine that runs the test. It leaves planning and
// its checks to the real runtimes, and replaces the last step of a start.
func (ps *Processes) Install(m *agent.Member, h Host) {
	n := host{h, ps}
	m.Liveness.Guard = &fakeGuard{groups: map[string]lease.Group{}}
	m.GuestNetworks.Set = func(context.Context, vnet.Spec) map[string]error { return nil }
	m.Filter.Set = func(context.Context, *firewall.File, []firewall.Guest) error { return nil }
	m.Bridges.List = func() ([]string, error) { return slices.Sorted(slices.Values(n.Bridges)), nil }
	m.Memory.Total = func() (total, available int64, err error) { return n.MemoryMiB << 20, n.MemoryMiB << 20, nil }
	hasBridge := func(_ context.Context, name string) (bool, error) { return slices.Contains(n.Bridges, name), nil }
	m.Runtime.BridgeExists, m.Runtime.Launch = hasBridge, n.launchVM
	containers := m.Containers.Runtime
	containers.BridgeExists, containers.CheckHost = hasBridge, func(lxc.Spec) error { return nil }
	m.Starter.Runtimes[slices.Index(m.Starter.Runtimes, guest.Runtime(containers))] = containerRuntime{containers, n}
	running := runningContainers{lxcct.Disks{Runtime: containers, Storages: m.Storages, Processes: m.Processes}}
	m.MigrationSource.Containers, m.DiskOps.Containers = running, running
	m.Processes.Watch = nil // health checks need a second monitor
	// Synchronous replication keeps its records and promotes replicas, but finds no process to attach its data path to.
	m.Synchronous.Processes = guest.NewTable(m.Processes.TableDeps)
	m.Synchronous.IdleDelay = 24 * time.Hour // or it would treat every guest as stopped
}

// launchVM returns a QEMU that is only a monitor. It runs at once, even if it is to wait for its replica.
func (n host) launchVM(_ context.Context, spec qemu.Spec, group sys.Cgroup, _ guest.Logf) (*qemu.Process, error) {
	if err := qemu.CheckFiles(spec); err != nil {
		return nil, err
	}
	migrating := len(n.get(model.IntentPrefix+spec.VMID.String())) > 0
	p, err := n.processes.start(n.Host, spec.VMID, spec.Incoming && migrating)
	if err != nil {
		return nil, err
	}
	spec.User, spec.NICs = 0, slices.Clone(spec.NICs) // it gets files by name, and has no tap devices to remove
	spec.ServesSPICE = spec.SPICE                     // whichever modules the host has
	var devices []map[string]string
	for i, nic := range spec.NICs {
		spec.NICs[i].Tap = ""
		devices = append(devices, map[string]string{"name": nic.ID})
	}
	for _, d := range spec.Disks {
		devices = append(devices, map[string]string{"name": d.ID})
	}
	p.Handle("qom-list", answer(devices))
	p.Handle("query-cpus-fast", answer([]any{}))
	p.Handle("system_powerdown", func(json.RawMessage) (any, error) {
		time.AfterFunc(time.Second, p.Die)
		return nil, nil
	})
	if spec.Incoming && !migrating {
		loadsMemory(p.QEMU)
	}
	n.processes.checker(spec.VMID).SetHook(func(q *qmptest.QEMU, point string) {
		if point != "command migrate" {
			return
		}
		conf, err := pveconf.ParseGuest(n.get(model.GuestConfigKey(q.Name, spec.VMID)))
		if err == nil && conf.Lock() == disks.LockSuspending {
			savesMemory(q)
		}
	})
	return qemu.Simulate(spec, qemu.Facts{PID: p.pid, Cgroup: string(group), Started: p.started}, p), nil
}

func (n host) get(key string) []byte {
	kv, _ := n.processes.Store.Get(context.Background(), key, store.Linearizable) // it fails only for a missing key
	return kv.Value
}

func answer(v any) qmptest.Handler { return func(json.RawMessage) (any, error) { return v, nil } }

// savesMemory makes q's next migration save its memory to a file.
func savesMemory(q *qmptest.QEMU) {
	q.Handle("migrate", answer(nil))
	q.Handle("query-migrate", answer(map[string]string{"status": "pre-switchover"}))
	q.Handle("migrate-continue", func(json.RawMessage) (any, error) {
		q.Handle("query-migrate", answer(map[string]string{"status": "completed"}))
		return nil, nil
	})
}

// loadsMemory lets q load its memory from a file, after which it can migrate like any other.
func loadsMemory(q *qmptest.QEMU) {
	q.Handle("migrate-incoming", answer(nil))
	q.Handle("query-migrate", func(json.RawMessage) (any, error) {
		q.Handle("query-migrate", nil)
		return map[string]string{"status": "completed"}, nil
	})
}

// containerRuntime is the LXC runtime with plans that start no LXC.
type containerRuntime struct {
	*lxcct.Runtime
	node host
}

func (r containerRuntime) Plan(
	ctx context.Context, id model.VMID, conf *pveconf.Guest, set storages.Set, from *pveconf.SavedMemory,
) (guest.Plan, error) {
	plan, err := r.Runtime.Plan(ctx, id, conf, set, from)
	if err != nil {
		return nil, err
	}
	return containerPlan{plan, r.node, id, conf.Container().Mounts}, nil
}

type containerPlan struct {
	guest.Plan
	node   host
	id     model.VMID
	mounts []pveconf.Mount
}

func (p containerPlan) Start(context.Context, sys.Cgroup, guest.Logf) (*guest.Process, error) {
	started, err := p.node.processes.start(p.node.Host, p.id, false)
	if err != nil {
		return nil, err
	}
	c := &container{
		process: started, info: guest.Info{PID: started.pid, Started: started.started, MemoryMiB: p.MemoryMiB()},
	}
	for _, m := range p.mounts {
		c.info.Disks = append(c.info.Disks, guest.Disk{Key: m.Key, Volume: m.Volume, ReadOnly: m.ReadOnly})
	}
	return guest.NewProcess(c, false), nil
}

// container implements guest.Instance.
type container struct {
	process process
	info    guest.Info
}

func (c *container) Info() guest.Info                       { return c.info }
func (c *container) Running() bool                          { return c.process.Status() != "" }
func (c *container) Done() <-chan struct{}                  { return c.process.Gone() }
func (c *container) Status(context.Context) (string, error) { return c.process.Status(), nil }
func (c *container) Cleanup(context.Context) error          { return nil }
func (c *container) Close() error                           { return nil }

func (c *container) Shutdown(ctx context.Context, _ time.Duration) error { return c.Stop(ctx, 0) }

func (c *container) Stop(context.Context, time.Duration) error {
	c.process.Die()
	return nil
}

// runningContainers shows the fake containers to migrations and disk operations.
type runningContainers struct{ lxcct.Disks }

func (r runningContainers) Running(id model.VMID) disks.Container {
	p := r.Processes.Get(id)
	if _, ok := p.As[*container](); ok {
		return servedContainer{p}
	}
	return nil
}

// servedContainer implements disks.Container. It has no qemu-storage-daemon, so its volumes cannot be copied while it
// runs.
type servedContainer struct{ *guest.Process }

var errNoDaemon = errors.New("a simulated container has no storage daemon")

func (c servedContainer) PID() int                                               { return c.Info().PID }
func (c servedContainer) Volumes() []disks.ServedVolume                          { return nil }
func (c servedContainer) CheckListed([]pveconf.Mount) error                      { return nil }
func (c servedContainer) FreezeFilesystems(context.Context) error                { return nil }
func (c servedContainer) Thaw(context.Context) error                             { return nil }
func (c servedContainer) Copier(string) disks.VolumeCopier                       { return nil }
func (c servedContainer) SnapshotImages(context.Context, string, []string) error { return errNoDaemon }

func (c servedContainer) DeleteImageSnapshot(context.Context, string, string) error {
	return errNoDaemon
}
func (c servedContainer) Grow(context.Context, string, int64) error { return errNoDaemon }

func (c servedContainer) Halt(ctx context.Context, timeout time.Duration) error {
	return c.Shutdown(ctx, timeout)
}

func (c servedContainer) End(ctx context.Context) error {
	return errors.Join(c.StopNow(ctx), c.WaitCleaned(ctx))
}
