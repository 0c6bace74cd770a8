package agent

import (
	"context"
	"encoding/json"
	"log/slog"
	"time"

	"sauh.dev/sauh/internal/agent/disks"
	"sauh.dev/sauh/internal/agent/move"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/vm/qemu"
)

// vmRuntimeDeps are the dependencies of [vmRuntime].
type vmRuntimeDeps struct {
	node   string
	paths  Paths
	log    *slog.Logger
	host   *hostInfo
	roster roster
	filter *cardFilter
}

// vmRuntime runs QEMU virtual machines.
type vmRuntime struct{ vmRuntimeDeps }

// newVmRuntime returns a new [vmRuntime]. It starts nothing.
func newVmRuntime(d vmRuntimeDeps) *vmRuntime {
	return &vmRuntime{vmRuntimeDeps: d}
}

var _ guestRuntime = (*vmRuntime)(nil)

// Kind implements guest.Runtime.
func (s *vmRuntime) Kind() model.GuestKind { return model.VM }

// Ready implements guest.Runtime: it waits for the accelerator probe.
func (s *vmRuntime) Ready(ctx context.Context) error { return s.host.awaitAccel(ctx) }

// List implements guest.Runtime.
func (s *vmRuntime) List() ([]model.VMID, error) { return qemu.List(s.paths.qemuRun()) }

// Adopt implements guest.Runtime.
func (s *vmRuntime) Adopt(ctx context.Context, id model.VMID) (*process, error) {
	p, err := qemu.Adopt(ctx, s.paths.qemuRun(), id)
	if err != nil {
		return nil, err
	}
	incoming := p.Spec().Incoming && s.neverRan(ctx, id, p)
	if err := p.SetPrecedence(qemu.Usual); err != nil && !incoming { // an agent that ended while the guest caught up has left it first
		s.log.Warn("the guest's share of the processors is not as it should be", "err", err)
	}
	return newProc(p, incoming, s.log).entry, nil
}

// Plan implements guest.Runtime. It creates the cloud-init volume if that is missing.
func (s *vmRuntime) Plan(ctx context.Context, id model.VMID, conf *pveconf.Guest, set storageSet, from *disks.Memory) (guestPlan, error) {
	if err := haveCloudInit(ctx, id, conf, set); err != nil {
		return nil, err
	}
	spec, err := s.spec(ctx, id, conf, set)
	if err == nil && from != nil {
		spec, err = spec.ForMemory(ctx, from.Machine, from.CPU, s.resolver(set))
	}
	if err != nil {
		return nil, err
	}
	return vmPlan{s, conf, spec, set}, nil
}

func (s *vmRuntime) resolver(set storageSet) resolver { return resolver{set, s.host, s.roster} }

// vmPlan is a virtual machine that is ready to start.
type vmPlan struct {
	rt   *vmRuntime
	conf *pveconf.Guest
	spec qemu.Spec
	set  storageSet
}

func (p vmPlan) MemoryMiB() int64 { return p.spec.MemoryMiB }
func (p vmPlan) Notes() []string  { return p.spec.Notes }
func (p vmPlan) Check() error     { return qemu.CheckFiles(p.spec) }

// Start writes the cloud-init drive and starts QEMU.
func (p vmPlan) Start(ctx context.Context, group sys.Cgroup, log sayer) (*process, error) {
	var err error
	if p.spec.CloudInit, err = writeCloudInit(ctx, p.spec.VMID, p.conf, p.set, p.spec.RunDir); err != nil {
		return nil, err
	}
	return p.rt.startQEMU(ctx, p.spec, group, log)
}

// spec resolves a configuration for this node.
func (s *vmRuntime) spec(ctx context.Context, id model.VMID, conf *pveconf.Guest, set storageSet) (qemu.Spec, error) {
	accel, _, err := s.host.qemu()
	if err != nil {
		return qemu.Spec{}, err
	}
	for _, n := range conf.Nets() {
		if err := s.bridgeThere(ctx, n.Key, n.Bridge); err != nil {
			return qemu.Spec{}, err
		}
	}
	return qemu.FromConfig(ctx, id, conf, s.paths.qemuRun(), accel.Name, s.resolver(set))
}

// arriving is the Spec with which a guest that runs elsewhere arrives here; machine is what the source says of it.
func (s *vmRuntime) arriving(ctx context.Context, id model.VMID, machine []byte, set storageSet) (qemu.Spec, error) {
	var runs qemu.Spec
	if err := json.Unmarshal(machine, &runs); err != nil || runs.VMID != id {
		return runs, model.Errorf(model.ErrInvalid, "the source does not say what guest %s runs as: is its program the same version?", id)
	}
	accel, _, err := s.host.qemu()
	if err != nil {
		return runs, err
	}
	for _, n := range runs.NICs {
		if err := s.bridgeThere(ctx, n.ID, n.Bridge); err != nil {
			return runs, err
		}
	}
	return qemu.Relocate(ctx, runs, s.paths.qemuRun(), accel.Name, s.resolver(set))
}

// bridgeThere refuses a card's bridge that this node does not have; "" is none.
func (s *vmRuntime) bridgeThere(ctx context.Context, key, bridge string) error {
	if bridge == "" {
		return nil
	}
	if ok, err := network.BridgeExists(ctx, bridge); err != nil || !ok {
		return model.Errorf(model.ErrNotFound, "%s: bridge '%s' does not exist on node %s", key, bridge, s.node)
	}
	return nil
}

// neverRan reports whether an incoming QEMU still waits for its guest, or has it
// and no agent has settled yet whose it is: then the migration's note is there.
func (s *vmRuntime) neverRan(ctx context.Context, id model.VMID, p *qemu.Process) bool {
	if _, err := (move.DirNotes{Dir: s.paths.qemuRun()}).Load(id); err == nil {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	state, err := p.Status(ctx)
	return err == nil && state.Status == "inmigrate"
}
