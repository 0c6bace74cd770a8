package qemuvm

import (
	"context"
	"encoding/json"
	"log/slog"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/guestnet"
	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/snippets"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/vm/qemu"
)

// RuntimeDeps are the dependencies of [Runtime].
type RuntimeDeps struct {
	Node   string
	Paths  nodeconfig.Paths
	Log    *slog.Logger
	Host   *hostinfo.Host
	Roster state.Roster
	// Snippets reads the files in cicustom.
	Snippets *snippets.Service
	// PrepareNICs returns when a guest's firewall rules and addresses are in place.
	PrepareNICs func(context.Context, model.VMID) error
	Networks    *guestnet.Service
	// Delegated reports whether users have permissions on a guest or its pool. Its memory is then never merged by KSM.
	Delegated func(context.Context, model.VMID) bool
	// ReplicatesDisk reports whether a guest's synchronous replication job includes the disk with a key. It may be nil.
	ReplicatesDisk func(id model.VMID, key string) bool
}

// Runtime runs QEMU virtual machines.
type Runtime struct {
	RuntimeDeps

	// BridgeExists and Launch access the host during a start. Tests without a guest network or QEMU replace them.
	BridgeExists func(ctx context.Context, name string) (bool, error)
	Launch       func(ctx context.Context, spec qemu.Spec, group sys.Cgroup, log guest.Logf) (*qemu.Process, error)

	// unmergeMu serializes unmerging, so that two VMs do not rely on the same available memory.
	unmergeMu sync.Mutex
}

// NewRuntime returns a new [Runtime]. It starts nothing.
func NewRuntime(d RuntimeDeps) *Runtime {
	r := &Runtime{RuntimeDeps: d, BridgeExists: network.BridgeExists}
	r.Launch = r.launch
	return r
}

var _ guest.Runtime = (*Runtime)(nil)

// Kind implements guest.Runtime.
func (s *Runtime) Kind() model.GuestKind { return model.VM }

// Ready implements guest.Runtime: it waits for the accelerator probe.
func (s *Runtime) Ready(ctx context.Context) error { return s.Host.AwaitAccel(ctx) }

// List implements guest.Runtime.
func (s *Runtime) List() ([]model.VMID, error) { return qemu.List(s.Paths.QEMURun()) }

// Adopt implements guest.Runtime.
func (s *Runtime) Adopt(ctx context.Context, id model.VMID) (*guest.Process, error) {
	p, err := qemu.Adopt(ctx, s.Paths.QEMURun(), id)
	if err != nil {
		return nil, err
	}
	incoming := p.Spec().Incoming && s.NeverRan(ctx, id, p)
	// The agent (the per-node daemon) may have died while the priority was raised.
	if err := p.SetPriority(qemu.PriorityNormal); err != nil && !incoming {
		s.Log.Warn("cannot apply the guest's CPU limit and weight", "err", err)
	}
	return NewVM(p, incoming, s.Log).Entry, nil
}

// Plan implements guest.Runtime. It creates the cloud-init volume if that is missing. If a Windows guest boots
// without a machine version, it adds one to conf, which the caller stores.
func (s *Runtime) Plan(
	ctx context.Context, id model.VMID, conf *pveconf.Guest, set storages.Set, from *pveconf.SavedMemory,
) (guest.Plan, error) {
	if err := EnsureCloudInit(ctx, id, conf, set); err != nil {
		return nil, err
	}
	pin := from == nil && conf.NeedsMachineVersion()
	if pin {
		if err := conf.PinMachine(s.MachineVersion()); err != nil {
			return nil, err
		}
	}
	spec, err := s.Spec(ctx, id, conf, set)
	if pin {
		spec.Notes = append(spec.Notes, "machine: pinned to "+conf.Machine()+", because Windows needs stable hardware")
	}
	if _, explicit := conf.Get("allow-ksm"); explicit && conf.AllowKSM() && s.Delegated(ctx, id) {
		spec.Notes = append(spec.Notes,
			"allow-ksm: has no effect, because users have permissions on the guest or its pool")
	}
	if err == nil && from != nil {
		spec, err = spec.ForSavedState(ctx, from.Machine, from.CPU, s.Resolver(set))
	}
	if err != nil {
		return nil, err
	}
	return vmPlan{s, conf, spec, set}, nil
}

// Resolver resolves the references of a configuration on this node.
func (s *Runtime) Resolver(set storages.Set) Resolver { return Resolver{set, s.Host, s.Roster} }

// vmPlan is a virtual machine that is ready to start.
type vmPlan struct {
	rt   *Runtime
	conf *pveconf.Guest
	spec qemu.Spec
	set  storages.Set
}

func (p vmPlan) MemoryMiB() int64 { return p.spec.MemoryMiB }

func (p vmPlan) Notes() []string { return p.spec.Notes }

func (p vmPlan) Check() error { return qemu.CheckFiles(p.spec) }

// Start writes the cloud-init drive and starts QEMU.
func (p vmPlan) Start(ctx context.Context, group sys.Cgroup, log guest.Logf) (*guest.Process, error) {
	var err error
	if p.spec.CloudInit, err = p.rt.writeCloudInit(ctx, p.spec.VMID, p.conf, p.set, log); err != nil {
		return nil, err
	}
	return p.rt.StartSpec(ctx, p.spec, group, log)
}

// Spec resolves a configuration for this node.
func (s *Runtime) Spec(ctx context.Context, id model.VMID, conf *pveconf.Guest, set storages.Set) (qemu.Spec, error) {
	accel, _, err := s.Host.QEMU()
	if err != nil {
		return qemu.Spec{}, err
	}
	for _, n := range conf.Nets() {
		if err := s.checkBridge(ctx, n.Key, n.Bridge); err != nil {
			return qemu.Spec{}, err
		}
	}
	return s.withDefaultKeyboard(qemu.FromConfig(ctx, id, conf, s.Paths.QEMURun(), accel.Name, s.Resolver(set)))
}

// IncomingSpec returns the Spec for the target of a live migration. machine is the source's Spec in JSON.
func (s *Runtime) IncomingSpec(
	ctx context.Context, id model.VMID, machine []byte, set storages.Set,
) (qemu.Spec, error) {
	var source qemu.Spec
	if err := json.Unmarshal(machine, &source); err != nil || source.VMID != id {
		return source, model.Errorf(model.ErrInvalid,
			"the source did not send the running configuration of guest %s; check that both nodes run the same version",
			id)
	}
	accel, _, err := s.Host.QEMU()
	if err != nil {
		return source, err
	}
	for _, n := range source.NICs {
		if err := s.checkBridge(ctx, n.ID, n.Bridge); err != nil {
			return source, err
		}
	}
	return qemu.Relocate(ctx, source, s.Paths.QEMURun(), accel.Name, s.Resolver(set))
}

// checkBridge returns an error if this node lacks a NIC's bridge. "" means no bridge.
func (s *Runtime) checkBridge(ctx context.Context, key, bridge string) error {
	if bridge == "" {
		return nil
	}
	if ok, err := s.BridgeExists(ctx, bridge); err != nil || !ok {
		return model.Errorf(model.ErrNotFound, "%s: bridge '%s' does not exist on node %s", key, bridge, s.Node)
	}
	return nil
}

// NeverRan reports whether an incoming QEMU has not run its guest yet: it is still receiving, or its migration record
// still exists because ownership is undecided.
func (s *Runtime) NeverRan(ctx context.Context, id model.VMID, p *qemu.Process) bool {
	if _, err := (qemumigrate.StateDir{Dir: s.Paths.QEMURun()}).Load(id); err == nil {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	state, err := p.Status(ctx)
	return err == nil && state.Status == "inmigrate"
}
