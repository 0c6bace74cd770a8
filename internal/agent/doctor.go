package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/admin/cephadmin"
	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/node/doctor"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/ceph"
	core "sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/qemubug"
	"sauh.dev/sauh/internal/ha/guard"
	"sauh.dev/sauh/internal/host/lvmfilter"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/vm/qemu"
)

// examiner implements api.Doctor, which collects the facts for the diagnostic command `sauh doctor`. It runs one
// examination at a time, and callers that arrive during one share its result.
type examiner struct {
	Check func(context.Context) core.Node

	mu           sync.Mutex
	last         core.Node // guarded by mu, like done
	lastFinished time.Time
}

// Examine implements api.Doctor.
func (c *examiner) Examine(ctx context.Context) core.Node {
	requested := time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.lastFinished.Before(requested) {
		return c.last
	}
	n := c.Check(ctx)
	if ctx.Err() == nil { // a cancelled examination is incomplete
		c.last, c.lastFinished = n, time.Now()
	}
	return n
}

// Examine examines this machine while no agent is running on it.
func Examine(ctx context.Context, o Options) core.Node {
	cfg, err := nodeconfig.LoadConfig(o.Paths.Config)
	ms, merr := nodeconfig.LoadMembership(o.Paths.Membership())
	self := doctor.Peer{Name: cfg.Node, Mgmt: cfg.Mgmt, Cluster: cfg.Cluster}
	if ms != nil {
		self = peerOf(ms.Node)
	}
	checks := o.machineChecks(func(ctx context.Context) (string, qemu.Accel, error) {
		version, err := qemu.QEMUVersion(ctx)
		if err != nil {
			return "", qemu.Accel{}, err
		}
		accel, err := qemu.ProbeAccel(ctx, o.Paths.State)
		return version, accel, err
	})
	checks = append(checks, doctor.Containers(0, 0))
	if self.Name != "" {
		checks = append(checks, o.machine(self, ms != nil).Checks()...)
	}
	n := doctor.Examine(ctx, doctor.Timeout, checks)
	n.Name, n.Member, n.Settings = self.Name, ms != nil, unknownKeys(o.Paths, self.Name)
	if ms != nil {
		n.Store = storeIssue(stoppedStoreStatus(o.Paths, true))
	}
	if err := errors.Join(err, merr); err != nil {
		n.Unchecked = append(n.Unchecked, core.Unchecked{What: "agent configuration", Why: err.Error()})
	}
	return n
}

// examine examines a node that is not a member.
func (a *Agent) examine(ctx context.Context) core.Node {
	self := doctor.Peer{Name: a.Cfg.Node, Mgmt: a.Cfg.Mgmt, Cluster: a.Cfg.Cluster}
	checks := append(a.Opts.machineChecks(a.Host.AwaitQEMU), doctor.Containers(0, 0))
	n := doctor.Examine(ctx, doctor.Timeout, append(checks, a.Opts.machine(self, false).Checks()...))
	n.Name, n.Agent, n.Settings = self.Name, true, unknownKeys(a.Opts.Paths, self.Name)
	if outcome := a.formerOutcome(); outcome.Involuntary() {
		n.Former = string(outcome)
	}
	if errors.Is(a.refuseWhileStarting(), model.ErrUnavailable) {
		n.Member, n.Starting = true, true
		n.Store = storeIssue(stoppedStoreStatus(a.Opts.Paths, false))
	}
	return n
}

// examine examines a member, and its connections to the online nodes.
func (m *Member) examine(ctx context.Context, a *Agent, stores *storages.Service, peers *peer.Client) core.Node {
	self, err := m.Roster.Node(m.Name)
	if err != nil {
		self = model.Node{
			Name: m.Name, Cluster: m.addresses[0].String(), Mgmt: m.addresses[len(m.addresses)-1].String(),
		}
	}
	machine := a.Opts.machine(peerOf(self), true)
	checks := append(a.Opts.machineChecks(a.Host.AwaitQEMU), doctor.Check{
		What: "storages", Do: func(ctx context.Context) (func(*core.Node), error) {
			return m.checkStorages(ctx, stores)
		},
	})
	checks = append(checks, doctor.Containers(countContainers(m.Guests.Local()), countContainers(m.Guests.List())))
	checks = append(checks, doctor.Check{What: "set-aside disks", Do: m.checkSetAside})
	if _, used := m.Cache.Snapshot().Get(cephadmin.ConfKey); used {
		checks = append(checks, doctor.Check{What: "Ceph", Do: func(ctx context.Context) (func(*core.Node), error) {
			return checkCeph(ctx, ceph.DefaultConf)
		}})
	}
	for _, n := range m.Roster.Nodes() {
		if n.Name == m.Name || !m.Liveness.Online(n.Name) {
			continue
		}
		machine.Peers = append(machine.Peers, peerOf(n))
		checks = append(checks, doctor.Check{
			What: "clock of " + n.Name, Do: func(ctx context.Context) (func(*core.Node), error) {
				o, err := clockOffset(ctx, peers, n.Name)
				return func(x *core.Node) { x.Offsets = append(x.Offsets, o) }, err
			},
		})
	}
	n := doctor.Examine(ctx, doctor.Timeout, append(checks, machine.Checks()...))
	if self.Witness {
		n = n.WithoutGuests()
	}
	n.Name, n.Agent, n.Member, n.Firewall = m.Name, true, true, m.NodeFilter.Problem()
	n.Store, n.Lab = storeIssue(m.storeStatus(a.Opts.Paths)), a.Cfg.Lab
	n.Settings = append(m.ConfigFiles.Issues(), unknownKeys(a.Opts.Paths, m.Name)...)
	n.Settings = append(n.Settings, m.BackupJobs.Complaints()...)
	n.Settings = append(n.Settings, m.Backups.Complaints()...)
	n.Networks = m.SDN.Failures()
	n.Issues = append(m.Heartbeats.Faults(m.Liveness.Online), m.migrationNetwork().Complaints()...)
	m.addQEMUDefects(&n)
	if err := m.Membership.AwaitsUpgrade(); err != nil {
		n.Issues = append(n.Issues, core.Issue{Code: core.VersionsDiffer, Text: err.Error()})
	}
	n.Issues = append(n.Issues, m.leftBehindVolumeIssues()...)
	n.OtherGenerationNodes, n.DiskFaults = m.Generation.NodesInOtherGenerations(), m.DiskFaults.Findings()
	if failed := m.Health.Current().Networks; len(failed) > 0 {
		n.NoUplink = failed[0].Name + ": " + failed[0].Reason
	}
	return n
}

// addQEMUDefects records the running guests that are on an unsupported QEMU, or have an overridden setting.
func (m *Member) addQEMUDefects(n *core.Node) {
	running := m.Processes.List()
	for _, id := range slices.Sorted(maps.Keys(running)) {
		if g, ok := running[id].Instance.(interface{ QEMU() qemubug.Version }); ok {
			n.AddGuestQEMU(id, g.QEMU())
		}
		if vm := qemuvm.Of(running[id]); vm != nil && len(vm.Spec().Overrides()) > 0 {
			n.AddDefect(id, core.QEMUWorkaround, qemu.IOThreadOverride)
		}
	}
}

// checkSetAside lists the set-aside disks: original volumes that a failover to replicas has replaced, and that were
// kept instead of deleted.
func (m *Member) checkSetAside(ctx context.Context) (func(*core.Node), error) {
	ctx, cancel := context.WithTimeout(ctx, doctor.Timeout/2) // leaves time to report a hung storage
	defer cancel()
	var found []core.Volume
	for _, v := range m.Failovers.Receiver.SetAsideVolumes(ctx) {
		if m.Storages.UserOf(v.ID, 0) == "" {
			found = append(found, core.Volume{ID: v.ID, Size: v.Size, Used: v.Used})
		}
	}
	return func(n *core.Node) { n.SetAside = found }, nil
}

// leftBehindVolumeIssues reports the node-local volumes that this node's guests left behind on failed nodes when HA
// recovered them.
func (m *Member) leftBehindVolumeIssues() (out []core.Issue) {
	snap := m.Cache.Snapshot()
	for _, g := range m.Guests.Local() {
		var volumes []string
		for node, lines := range state.LeftBy(snap, g.ID) {
			for key, line := range lines {
				volumes = append(volumes, fmt.Sprintf("%s (%s) on %s", key, state.LeftVolume(line), node))
			}
		}
		if len(volumes) > 0 {
			slices.Sort(volumes)
			text := fmt.Sprintf("guest %s left %s; see '%s reattach %[1]s'",
				g.ID, strings.Join(volumes, ", "), g.Kind().Command())
			out = append(out, core.Issue{Code: core.VolumeLeft, Text: text})
		}
	}
	return out
}

func countContainers(guests []state.Guest) (n int) {
	for _, g := range guests {
		if g.Kind() == model.CT {
			n++
		}
	}
	return n
}

// unknownKeys reports the keys of agent.json that have no effect.
func unknownKeys(p nodeconfig.Paths, node string) (out []core.Issue) {
	cfg, _ := nodeconfig.LoadConfig(p.Config) // the keys are listed even if a value is invalid
	for _, key := range cfg.UnknownKeys {
		text := fmt.Sprintf("agent.json of node %s: %q has no effect: unknown key", node, key)
		out = append(out, core.Issue{Code: core.SettingIgnored, Text: text})
	}
	return out
}

func peerOf(n model.Node) doctor.Peer {
	return doctor.Peer{Name: n.Name, Mgmt: n.Mgmt, Cluster: n.Cluster}
}

// machine describes this machine for the doctor. Only a member has certificates. OwnCert is the custom certificate that
// an administrator may have installed.
func (o Options) machine(self doctor.Peer, member bool) doctor.Machine {
	p := o.Paths
	m := doctor.Machine{Peer: self, State: p.State, Probe: o.Probe, Lock: filepath.Join(p.Run, "probe", "doctor.lock")}
	if member {
		m.CA, m.Cert, m.Key, m.Own = p.CACert(), p.NodeCert(), p.NodeKey(), p.OwnCert()
	}
	return m
}

// machineChecks returns the checks of what guests need from the machine, which includes the guard (the node's
// self-fencing daemon). detectQEMU returns the QEMU version and the accelerator.
func (o Options) machineChecks(
	detectQEMU func(context.Context) (version string, accel qemu.Accel, err error),
) []doctor.Check {
	return []doctor.Check{
		{What: "QEMU", Do: func(ctx context.Context) (func(*core.Node), error) {
			version, accel, err := detectQEMU(ctx)
			if ctx.Err() != nil {
				return nil, ctx.Err()
			}
			q := core.QEMU{Version: version, Accel: accel.Name, Reason: accel.Reason}
			if errors.Is(err, hostinfo.ErrUndecided) {
				q.Undecided = true
			} else if err != nil {
				q.Reason = err.Error()
			}
			if q.Accel == qemu.KVM {
				q.Vhost = &core.Vhost{Regions: qemu.VhostRegions(), Wanted: qemu.VhostRegionsWanted}
			}
			return func(n *core.Node) { n.QEMU = &q }, nil
		}},
		{What: "guard", Do: func(ctx context.Context) (func(*core.Node), error) {
			var s guard.Status
			var err error
			doctor.Retry(ctx, func() bool {
				s, err = guard.New(o.Paths.GuardSocket()).Status(ctx)
				return errors.Is(err, model.ErrUnavailable)
			})
			if err != nil && !errors.Is(err, model.ErrUnavailable) {
				return nil, err
			}
			g := core.Guard{Responds: err == nil, Grade: s.Grade, Weak: s.Weaknesses, CannotBlock: s.CannotBlock}
			return func(n *core.Node) { n.Guard = &g }, nil
		}},
		{What: "LVM filter", Do: func(context.Context) (func(*core.Node), error) {
			filter, err := lvmfilter.Read("/")
			_, noZFS := os.Stat("/sys/module/zfs")
			return func(n *core.Node) { n.LVMUnfiltered = noZFS == nil && filter.Installed && !filter.Hidden }, err
		}},
		{What: "KSM", Do: func(context.Context) (func(*core.Node), error) {
			_, err := sys.DefaultKSM.Read()
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return nil, err
			}
			return func(n *core.Node) { n.KSM = &core.KSM{Available: err == nil} }, nil
		}},
	}
}

// checkStorages lists the storages that this node uses, with the results of their probes. NeedsBlock is set if a frozen
// guest's queued writes could still reach the storage, unless the guard blocks the guest's sockets.
func (m *Member) checkStorages(ctx context.Context, stores *storages.Service) (func(*core.Node), error) {
	set, err := stores.Cached()
	if err != nil {
		return nil, err
	}
	used := map[string]bool{}
	for _, s := range set.All {
		used[s.ID] = !s.Disable && set.Uses(s)
	}
	list, err := stores.ListStorages(ctx)
	if err != nil {
		return nil, err
	}
	failures, latencies := map[string]string{}, m.Health.Latencies()
	for _, f := range m.Health.Current().Storages {
		failures[f.Name] = f.Reason
	}
	var out []core.Storage
	for _, s := range list {
		if !used[s.Storage] {
			continue
		}
		x := core.Storage{Name: s.Storage, Failed: failures[s.Storage], Total: s.Total, Available: s.Available}
		// other types are probed by external programs, whose run time hides the latency
		if pveconf.StorageTypeOf(s.Type).Files {
			x.Took = latencies[s.Storage]
		}
		if d, err := set.Driver(s.Storage); err == nil {
			x.NeedsBlock = d.Features().LateWrites && d.Features().UserSpace
		}
		if !s.Active {
			x.Failed = s.Reason
		}
		out = append(out, x)
	}
	return func(n *core.Node) { n.Storages = out }, nil
}

// checkCeph queries the health of the Ceph cluster that the file conf describes.
func checkCeph(ctx context.Context, conf string) (func(*core.Node), error) {
	output, err := ceph.Ask(ctx, conf, "status")
	switch {
	case errors.Is(err, ceph.ErrNotInstalled): // a node without Ceph storages does not need it
		return func(*core.Node) {}, nil
	case errors.Is(err, ceph.ErrUnresponsive):
		return func(n *core.Node) { n.Ceph = &core.Ceph{Reasons: []string{err.Error()}} }, nil
	case err != nil:
		return nil, err
	}
	s, err := ceph.ParseStatus(output)
	return func(n *core.Node) {
		n.Ceph = &core.Ceph{Health: s.Health, Reasons: s.Reasons, SpaceWarnings: s.FullWarnings}
	}, err
}

const (
	// clockPath is the peer request that returns a node's time, in Unix nanoseconds.
	clockPath = "clock"
	// clockTries is the number of requests per node. The fastest one gives the most precise offset.
	clockTries = 5
)

// clockOffset measures how far the clock of another node is ahead of this node's.
func clockOffset(ctx context.Context, peers *peer.Client, node string) (core.Offset, error) {
	var best core.Offset
	for i := range clockTries {
		began := time.Now()
		theirs, err := peers.Call[int64](ctx, node, clockPath, struct{}{})
		if err != nil {
			return best, fmt.Errorf("query the time: %w", err)
		}
		half := time.Since(began) / 2
		if i == 0 || half < best.Uncertainty {
			best = core.Offset{Node: node, Ahead: time.Unix(0, theirs).Sub(began.Add(half)), Uncertainty: half}
		}
	}
	return best, nil
}
