// Package apitest is an agent that exists only in memory, for tests of whatever speaks to the API: the server
// itself, the client, the CLI. [Run] is the suite that the fake and the real agent have to pass.
//
// It is no simulation: it keeps lists, notes each call, and fails where it is told to. A role either returns fixed
// answers or has cases in [Run]. Features that need only the store and files, such as backups, guest networks and
// notifications, have no fake: see package agenttest/demotest. Invariant: nothing changes by itself, so that tests
// can compare whole answers. Start reading with [New].
package apitest

import (
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"sort"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// Start is when everything in the fake cluster began, Unix seconds: 2026-01-02 03:04:05 UTC.
const Start = 1767323045

// Fake is a node of a cluster. Set the exported fields before it is used, or inside Change; the methods of its roles change them.
type Fake struct {
	changes atomic.Int64

	Cluster   api.ClusterStatus
	Info      api.NodeInfo
	Guests    []model.Guest
	Configs   map[model.VMID]api.GuestConfig
	OS        GuestOS // inside of every guest
	Tasks     []model.Task
	Logs      map[string][]string
	Storages  []api.StorageInfo
	Volumes   []storage.Volume
	Resources []api.HAResource
	HA        api.HAStatus
	Alarms    []api.HAAlarm // of this node
	Rules     api.Sections
	Groups    api.Sections
	Explained map[string]api.HAExplanation // by sid
	Plan      api.HAPlan
	Moved     api.HAMove // With and Blocking of the next answers
	FenceText string
	Methods   []api.HAFenceMethod
	Options   map[string]string
	// Seen is what the node sees when it looks at itself.
	Seen doctor.Node
	// Fail gives the error of a method by its name, such as "Power.Start".
	Fail map[string]error
	// TaskFails gives the exit status of the tasks of a type, such as "qmstart".
	TaskFails map[string]string
	// TaskSays gives a further line of the logs of the tasks of a type.
	TaskSays map[string]string
	// Progress is what a migration reports, one a question; then it ends. With Endless it repeats the last until cancelled.
	Progress []model.MigrationProgress
	// Rounds is what a migration has at its end.
	Rounds  []model.MigrationRound
	Endless bool
	// NoOrphans empties the list of orphaned guests.
	NoOrphans bool
	// Own is the node's own certificate.
	Own *x509.Certificate
	// Jobs are the replication jobs. With Held those that are removed stay.
	Jobs []api.Replication
	Held bool
	// failovers are listed after the two that the fake always has.
	failovers []api.Failover
	// CephWhole: nothing is wrong with Ceph.
	CephWhole bool
	// Transports reach the other nodes.
	Transports map[string]http.RoundTripper
	// Console answers what is typed into a guest; nil echoes.
	Console func(port net.Conn)
	// Display is the same of its display, for who has logged in there.
	Display func(port net.Conn)
	// SnapshotValues replaces the configuration of the snapshot "one", if it is not nil.
	SnapshotValues map[string]string
	// Packets is the firewall log.
	Packets []firewall.LogEntry
	// Book is who may do what.
	Book *access.Book
	// Changes are what the node remembers; all who follow are told of them, and then that there will be no more.
	Changes []api.Event
	// PeerHandler is Peers.Handler.
	PeerHandler http.Handler

	mu    sync.Mutex
	calls []string
	wg    sync.WaitGroup
}

// New is node n1 of the cluster demo of three nodes, with two guests, one of them protected, and one storage.
func New() *Fake {
	node := func(id int, name string) api.NodeStatus {
		return api.NodeStatus{
			Node: model.Node{
				Name: name, ID: id, Mgmt: fmt.Sprintf("10.10.1.%d", id), Cluster: fmt.Sprintf("10.10.2.%d", id), Votes: 1, Joined: Start, Certificate: fmt.Sprintf("ab0%d", id),
				Version: "0.1.0+0123456",
			},
			Online: true, OnlineSince: Start + int64(id), Epoch: 1,
		}
	}
	return &Fake{
		Cluster: api.ClusterStatus{
			Name: "demo", UUID: "5a0b", Local: "n1", Quorate: true, ExpectedVotes: 3, TotalVotes: 3, Quorum: 2, Leader: "n2", Manager: "n1",
			ConfigVersion: 7, Nodes: []api.NodeStatus{node(1, "n1"), node(2, "n2"), node(3, "n3")},
		},
		Info: api.NodeInfo{
			CPUFeatures: []string{"aes", "avx2"}, CPULevel: "x86-64-v3", CommonCPU: []string{"aes"}, CommonLevel: "x86-64-v2-AES",
			Machine: machine(),
			Merging: api.Merging{Active: true, Saved: 256 << 20, Kept: 32 << 20, Passes: 3},
			Node:    "n1", UptimeSec: 3723, CPU: 0.25, CPUs: 2, MemoryTotal: 4 << 30, MemoryUsed: 1 << 30, Version: "0.1.0", QEMU: "10.0.2", Accel: "tcg",
			AccelReason: "the test guest did not boot with KVM", AgentPID: 4711, ClusterMember: true,
			Guard: api.GuardStatus{Connected: true, Epoch: 1, LeaseMS: 9500, Watchdog: "/dev/watchdog", WatchdogSec: 5},
		},
		Guests: []model.Guest{
			{
				VMID: 100, Node: "n1", Name: "web", Status: "running", QMPStatus: "running", PID: 815, MemoryMiB: 512, CPUs: 2, Uptime: 61, HA: "started", Tags: "shop;web", Agent: true,
				Machine: "pc-i440fx-10.0", QEMU: "10.0.2", DiskSize: 1 << 30, Use: model.GuestUse{CPU: 0.5, Memory: 256 << 20, DiskRead: 4096, DiskWrite: 512, NetIn: 1500, NetOut: 60},
			},
			{VMID: 101, Node: "n1", Name: "db", Status: "stopped", MemoryMiB: 1024, CPUs: 1},
			{VMID: 102, Node: "n2", Name: "mail", Status: "unknown"},
		},
		Configs: map[model.VMID]api.GuestConfig{100: {
			Values: map[string]string{"name": "web", "memory": "512", "cores": "2", "onboot": "1", "virtio0": "nas:100/vm-100-disk-0.qcow2,size=1G"},
			Keys:   []string{"name", "memory", "cores", "onboot", "virtio0"}, Digest: "da39a3ee5e6b4b0d3255bfef95601890afd80709", Node: "n1",
		}, 102: {Values: map[string]string{"name": "mail"}, Keys: []string{"name"}, Digest: "00", Node: "n2"}},
		Jobs: []api.Replication{{
			ID: "100-0", Guest: 100, Source: "n1", Target: "n2", Values: map[string]string{"schedule": "*/5", "rate": "2.5", "comment": "at night"}, Next: 1300,
			State: model.ReplicationState{Source: "n1", Try: 1200, Sync: 900, Seconds: 1.5, Bytes: 4096, Failures: 1, Error: "node n2 is not responding"},
		}},
		OS: guestOS(), Logs: map[string][]string{},
		Storages: []api.StorageInfo{{
			Storage: "nas", Type: "dir", Path: "/mnt/nas", Content: "images", Shared: true, Active: true,
			Capacity: storage.Capacity{Total: 8 << 30, Used: 2 << 30, Available: 6 << 30},
			Keys:     map[string]string{"path": "/mnt/nas", "content": "images", "shared": "1"}, Digest: digest,
		}},
		Volumes:   []storage.Volume{{ID: "nas:100/vm-100-disk-0.qcow2", VMID: 100, Format: storage.QCOW2, Size: 1 << 30, Used: 1 << 20, Content: storage.Images, Changed: Start}},
		Resources: []api.HAResource{{SID: "vm:100", State: "started", Comment: "the shop", Digest: digest, Values: map[string]string{"max_restart": "3"}}},
		HA:        haStatus(), Rules: haRules(), Groups: api.Sections{Digest: digest}, Explained: explained(), Plan: plan(),
		FenceText: "redfish: n2-bmc\n\tnode n2\n", Methods: haStatus().Nodes[1].Fencing, Options: map[string]string{"ha": "shutdown_policy=migrate"},
		Changes: []api.Event{
			{Revision: 8, Time: Start, Kind: api.EventGuest, ID: "100", Change: "moved", Node: "n1"},
			{Revision: 9, Time: Start + 1, Kind: api.EventGuest, ID: "101", Change: "state", Node: "n1"},
			{Revision: 9, Time: Start + 1, Kind: api.EventConfig, ID: "storage.cfg", Change: "changed"},
			{Revision: 10, Time: Start + 2, Kind: api.EventNode, ID: "n3", Change: "state"},
			{Revision: 11, Time: Start + 3, Kind: api.EventConfig, ID: "priv/token.cfg", Change: "changed"},
			{Revision: 12, Time: Start + 4, Kind: api.EventTask, ID: "UPID:n1:00000001:00000001:00000001:qmstart:100:joe@pve!tk:", Change: "started", Node: "n1"},
			{Revision: 13, Time: Start + 5, Kind: api.EventTask, ID: "UPID:n1:00000001:00000001:00000001:qmstart:100:joe@pve!tk:", Change: "ended", Node: "n1", Status: "OK"},
		},
		Seen: doctor.Node{Name: "n1", Agent: true, Member: true, QEMU: &doctor.QEMU{Version: "10.0.13", Accel: "kvm"}},
		Fail: map[string]error{}, TaskFails: map[string]string{}, TaskSays: map[string]string{}, Transports: map[string]http.RoundTripper{},
		Progress: []model.MigrationProgress{
			{Phase: "prepare"},
			{Phase: "copy", Round: 1, TransferredBytes: 64 << 20, RemainingBytes: 448 << 20, TotalBytes: 512 << 20, DirtyBytesPerSec: 10 << 20, ExpectedDowntimeMS: 300},
			{Phase: "copy", Round: 2, TransferredBytes: 520 << 20, RemainingBytes: 1 << 20, TotalBytes: 512 << 20, DirtyBytesPerSec: 10 << 20, ExpectedDowntimeMS: 12},
			{Phase: "done", Round: 2, TransferredBytes: 521 << 20, TotalBytes: 512 << 20, DowntimeMS: 11, TotalMS: 790},
		},
		Rounds: []model.MigrationRound{
			{Round: 1, Phase: "precopy", Pages: 131072, Bytes: 520 << 20, DirtyBytesPerSec: 10 << 20, MS: 760},
			{Round: 2, Phase: "switchover", Pages: 256, Bytes: 1 << 20, MS: 19},
		},
	}
}

// Backend returns the fake's roles. Those that it lacks are nil or [unconfigured].
func (f *Fake) Backend() server.Backend {
	var none unconfigured
	return server.Backend{
		Cluster: clusterRole{f}, Tasks: tasksRole{f}, Storages: storagesRole{f}, Files: filesRole{f}, Peers: peersRole{f},
		Guests:     guestsRole{f},
		Containers: containersRole{f},

		ContainerVolumes: containerVolumesRole{f},

		Recovery:     recoveryRole{f},
		Agent:        agentRole{f},
		Monitor:      monitorRole{f},
		SPICE:        spiceRole{f},
		Power:        powerRole{f},
		Doctor:       doctorRole{f},
		Import:       importRole{f},
		Appliances:   appliancesRole{f},
		Images:       imagesRole{f},
		Launcher:     launchRole{f},
		ImageSources: imagesRole{f},
		BackupFiles:  backupFilesRole{f},
		Replications: replicationsRole{f},
		Ceph:         cephRole{f},
		CephNode:     cephRole{f},
		Failovers:    replicationsRole{f},
		Removal:      removalRole{f},
		Certificates: surroundingsRole{f},
		Access:       accessRole{f}, OpenID: openIDRole{}, Quotas: accessRole{f},
		Measurements:  measurementsRole{f},
		Events:        eventsRole{f},
		Surroundings:  surroundingsRole{f},
		NodeConfig:    surroundingsRole{f},
		Firewalls:     firewallsRole{f},
		FirewallLog:   firewallsRole{f},
		System:        newSystemRole(f),
		NodeDisks:     newNodeDisksRole(f),
		NodeAddresses: addressRole{f},
		Preflight:     newPreflightRole(f),
		Hardware:      hardwareRole{},
		Features:      guestsRole{f},
		Reattach:      guestsRole{f},
		Addresses:     guestsRole{f},
		TaskRunner:    tasksRole{f},
		Login:         f.login,
		Edits:         editsRole{f},
		Snapshots:     disksRole{f},
		Disks:         disksRole{f},
		HA:            haRole{f}, Alarms: alarmsRole{f}, Rules: rulesRole{f}, Services: controlRole{f}, Nodes: controlRole{f}, Emptying: controlRole{f}, Fencing: fencingRole{f}, Options: optionsRole{f},

		SDN: none, Networks: none, Network: none, Notifications: none, BackupCatalog: none,
	}
}

// Calls are the changes that were asked for, in order.
func (f *Fake) Calls() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return append([]string(nil), f.calls...)
}

// CallCount is len(Calls()) without the copy.
func (f *Fake) CallCount() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.calls)
}

// Change runs fn while no request reads the fake.
func (f *Fake) Change(fn func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	fn()
}

// read copies a part of the fake, with the error that was ordered for the method.
func read[T any](f *Fake, method string, part func() T) (T, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return part(), f.Fail[method]
}

// Wait returns when every console was closed.
func (f *Fake) Wait() { f.wg.Wait() }

// Record adds a call of a real role to Calls.
func (f *Fake) Record(method, format string, args ...any) { _ = f.call(method, format, args...) }

// call notes a change and returns the error that was ordered for it.
func (f *Fake) call(method, format string, args ...any) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.calls = append(f.calls, strings.TrimSpace(method+" "+fmt.Sprintf(format, args...)))
	return f.Fail[method]
}

func (f *Fake) fail(method string) error {
	_, err := read(f, method, func() struct{} { return struct{}{} })
	return err
}

// status is the cluster's, with a list of nodes of its own. f.mu is held.
func (f *Fake) status() api.ClusterStatus {
	st := f.Cluster
	st.Nodes = slices.Clone(st.Nodes)
	return st
}

// task makes a task that has ended, or a running one.
func (f *Fake) task(ctx context.Context, typ string, id model.VMID, running bool) string {
	if operation, ok := strings.CutPrefix(typ, "qm"); ok && (guestsRole{f}).Kind(id) == model.CT {
		irregular := map[string]string{"igrate": "vzmigrate", "move": "move_volume"}
		typ = cmp.Or(irregular[operation], model.CT.TaskType(operation))
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	n := int64(len(f.Tasks))
	t := model.Task{
		UPID: model.UPID("n1", 4711, uint32(n), time.Unix(Start+n, 0), typ, id.String(), api.UserOf(ctx)), Node: "n1", Type: typ, ID: id.String(),
		User: api.UserOf(ctx), Start: Start + n,
	}
	f.Logs[t.UPID] = []string{"this is the log of " + typ}
	if line := f.TaskSays[typ]; line != "" {
		f.Logs[t.UPID] = append(f.Logs[t.UPID], line)
	}
	if !running {
		f.end(&t)
	}
	f.Tasks = append(f.Tasks, t)
	return t.UPID
}

func (f *Fake) end(t *model.Task) {
	t.End, t.ExitStatus = t.Start+1, "OK"
	if msg := f.TaskFails[t.Type]; msg != "" {
		t.ExitStatus = msg
		f.Logs[t.UPID] = append(f.Logs[t.UPID], "TASK ERROR: "+msg)
		return
	}
	f.Logs[t.UPID] = append(f.Logs[t.UPID], "TASK OK")
}

type clusterRole struct{ f *Fake }

func (r clusterRole) Version() model.Version {
	return model.Version{Version: "0.1.0", Commit: "0123456789abcdef0123", Go: "go1.26"}
}

func (r clusterRole) Status(context.Context) (api.ClusterStatus, error) {
	return read(r.f, "Cluster.Status", r.f.status)
}

func (r clusterRole) Create(_ context.Context, q api.CreateClusterRequest) error {
	r.f.mu.Lock()
	r.f.Book = nil
	r.f.mu.Unlock()
	return r.f.call("Cluster.Create", "%s %s %s %s %s", q.Name, q.NodeName, q.Mgmt, q.Cluster, q.HAProfile)
}

func (r clusterRole) Key(_ context.Context, valid time.Duration) (api.JoinKey, error) {
	err := r.f.call("Cluster.Key", "%s", valid)
	return api.JoinKey{Key: "KEY", Fingerprint: "AB:CD", Addresses: []string{"10.10.1.1"}, Expires: Start + int64(valid/time.Second)}, err
}

func (r clusterRole) Join(_ context.Context, key, name string) error {
	return r.f.call("Cluster.Join", "%s %s", key, name)
}

func (r clusterRole) JoinAsWitness(_ context.Context, key, name string) error {
	return r.f.call("Cluster.JoinAsWitness", "%s %s", key, name)
}

func (r clusterRole) JoinWithPassword(ctx context.Context, q api.PasswordJoin) (string, error) {
	if err := r.f.call("Cluster.JoinWithPassword", "%+v", q); err != nil {
		return "", err
	}
	return r.f.task(ctx, "clusterjoin", 0, false), nil
}

func (r clusterRole) Leave(_ context.Context, destroy string) error {
	return r.f.call("Cluster.Leave", "%s", destroy)
}

func (r clusterRole) Remove(_ context.Context, node string) error {
	return r.f.call("Cluster.Remove", "%s", node)
}

func (r clusterRole) Nodes(context.Context) ([]model.Node, error) {
	return read(r.f, "Cluster.Nodes", func() (out []model.Node) {
		for _, n := range r.f.Cluster.Nodes {
			out = append(out, n.Node)
		}
		return out
	})
}

func (r clusterRole) Info(context.Context) (api.NodeInfo, error) {
	return read(r.f, "Cluster.Info", func() api.NodeInfo { return r.f.Info })
}

type doctorRole struct{ f *Fake }

// Examine implements api.Doctor.
func (r doctorRole) Examine(context.Context) doctor.Node {
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	return r.f.Seen
}

type guestsRole struct{ f *Fake }

func (r guestsRole) List(context.Context) ([]model.Guest, error) {
	return read(r.f, "Guests.List", func() []model.Guest { return slices.Clone(r.f.Guests) })
}

func (r guestsRole) ListLocal(ctx context.Context) ([]model.Guest, error) {
	all, err := r.List(ctx)
	local := peersRole(r).LocalNode()
	var out []model.Guest
	for _, g := range all {
		if g.Node == local {
			out = append(out, g)
		}
	}
	return out, err
}

// exists refuses what is no guest.
func (f *Fake) exists(id model.VMID) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !slices.ContainsFunc(f.Guests, func(g model.Guest) bool { return g.VMID == id }) {
		return model.Errorf(model.ErrNotFound, "guest %d does not exist", id)
	}
	return nil
}

func (r guestsRole) Hear(context.Context) func(context.Context) []*api.GuestRows {
	return func(ctx context.Context) []*api.GuestRows {
		all, _ := r.List(ctx)
		return []*api.GuestRows{{Guests: all}}
	}
}

// Changed is never the same, so that nobody is given what was true before.
func (r guestsRole) Changed() int64 { return r.f.changes.Add(1) }

func (r guestsRole) Kind(id model.VMID) model.GuestKind {
	g, _ := r.Get(context.Background(), id)
	return g.Kind()
}

func (r guestsRole) Owner(ctx context.Context, id model.VMID) (string, error) {
	g, err := r.Get(ctx, id)
	return g.Node, err
}

func (r guestsRole) NextID(context.Context) (model.VMID, error) {
	return 103, r.f.fail("Guests.NextID")
}

func (r guestsRole) Get(ctx context.Context, id model.VMID) (model.Guest, error) {
	all, err := r.List(ctx)
	for _, g := range all {
		if g.VMID == id {
			return g, err
		}
	}
	return model.Guest{}, model.Errorf(model.ErrNotFound, "guest %d does not exist", id)
}

func (r guestsRole) Config(_ context.Context, id model.VMID) (api.GuestConfig, error) {
	if err := r.f.exists(id); err != nil {
		return api.GuestConfig{}, err
	}
	return read(r.f, "Guests.Config", func() api.GuestConfig { return r.f.Configs[id] })
}

func sorted(m map[string]string) string {
	var out []string
	for k, v := range m {
		out = append(out, k+"="+v)
	}
	sort.Strings(out)
	return strings.Join(out, " ")
}

func (r guestsRole) Create(ctx context.Context, q api.CreateGuestRequest) (string, error) {
	more := ""
	if q.Pool != "" {
		more = " Pool:" + q.Pool
	}
	if q.HAManaged {
		more += " HA"
	}
	if q.Format != "" {
		more += " Format:" + q.Format
	}
	kind := model.VM
	if q.Container != nil {
		kind, more = model.CT, fmt.Sprintf("%s %+v", more, *q.Container)
	}
	err := r.f.call("Guests.Create", "%d %s start %t%s", q.VMID, sorted(q.Params), q.Start, more)
	return r.f.task(ctx, kind.TaskType("create"), q.VMID, false), err
}

func (r guestsRole) Destroy(ctx context.Context, id model.VMID, q api.DestroyRequest) (string, error) {
	if err := r.f.exists(id); err != nil {
		return "", err
	}
	if g, err := r.Get(ctx, id); err != nil || g.Status == "running" && !q.Force {
		return "", cmp.Or(err, model.Errorf(model.ErrBusy, "%s %s is running - destroy failed: stop it first",
			g.Kind().Noun(), id))
	}
	if r.f.resource(r.Kind(id).SID(id)) == nil && !q.Purge {
		return "", model.Errorf(model.ErrBusy, "unable to remove VM %s - used in HA resources and purge parameter not set; run `sauh vm destroy %s "+
			"--purge` to also remove the HA resource", id, id)
	}
	err := r.f.call("Guests.Destroy", "%d%s%s%s", id, map[bool]string{true: " purge"}[q.Purge],
		map[bool]string{true: " lost"}[q.Lost], map[bool]string{true: " force"}[q.Force])
	return r.f.task(ctx, "qmdestroy", id, false), err
}

func (r guestsRole) Migrate(ctx context.Context, id model.VMID, m api.MigrateRequest) (string, error) {
	if err := r.f.exists(id); err != nil {
		return "", err
	}
	said := fmt.Sprintf("%d %s online %t", id, m.Target, m.Online)
	if m.Target, m.Online = "", false; m != (api.MigrateRequest{}) {
		said += fmt.Sprintf(" %+v", m)
	}
	err := r.f.call("Guests.Migrate", "%s", said)
	return r.f.task(ctx, "qmigrate", id, true), err
}

func (r guestsRole) Console(_ context.Context, _ model.VMID, port string) (io.ReadWriteCloser, error) {
	if err := r.f.fail("Guests.Console"); err != nil {
		return nil, err
	}
	near, far := net.Pipe()
	r.f.wg.Go(func() {
		defer far.Close()
		answer := r.f.Console
		if port == "display" {
			answer = r.f.Display
			letIn(far)
		}
		if answer != nil {
			answer(far)
			return
		}
		_, _ = io.Copy(far, far)
	})
	if port == "tty" {
		return window{near, r.f}, nil
	}
	return near, nil
}

// window is a login, of which the calls say what was told.
type window struct {
	io.ReadWriteCloser
	f *Fake
}

func (w window) Resize(columns, rows uint16) error {
	return w.f.call("Resize", "%d %d", columns, rows)
}

// login answers as Console does.
func (f *Fake) login(user string) (api.Terminal, error) {
	if err := f.call("Login", "%s", user); err != nil {
		return nil, err
	}
	port, err := guestsRole{f}.Console(context.Background(), 0, "login")
	return window{port, f}, err
}

// letIn is how a display begins that asks for no password. Errors come again when more is read.
func letIn(port net.Conn) {
	const greeting = "RFB 003.008\n"
	_, _ = io.WriteString(port, greeting)
	_, _ = io.CopyN(io.Discard, port, int64(len(greeting)))
	_, _ = port.Write([]byte{1, 1})
	_, _ = io.CopyN(io.Discard, port, 1)
	_, _ = port.Write(make([]byte, 4))
}

type tasksRole struct{ f *Fake }

func (r tasksRole) ListTasks(context.Context) ([]model.Task, error) {
	return read(r.f, "Tasks.ListTasks", func() []model.Task { return slices.Clone(r.f.Tasks) })
}

// Task lets a migration advance by one report.
func (r tasksRole) Task(_ context.Context, upid string) (model.Task, error) {
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	for i := range r.f.Tasks {
		t := &r.f.Tasks[i]
		if t.UPID != upid {
			continue
		}
		if t.End == 0 && (t.Type == "qmigrate" || t.Type == "vzmigrate") {
			r.advance(t)
		}
		return *t, nil
	}
	return model.Task{}, model.Errorf(model.ErrNotFound, "task %s does not exist", upid)
}

func (r tasksRole) advance(t *model.Task) {
	if r.f.Endless && len(r.f.Progress) == 1 {
		return
	}
	if len(r.f.Progress) > 0 {
		p := r.f.Progress[0]
		t.Progress, r.f.Progress = &p, r.f.Progress[1:]
		return
	}
	t.Rounds = r.f.Rounds
	r.f.end(t)
}

func (r tasksRole) TaskLog(_ context.Context, upid string, start, limit int) ([]api.LogLine, int, error) {
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	all, ok := r.f.Logs[upid]
	if !ok {
		return nil, 0, model.Errorf(model.ErrNotFound, "task %s does not exist", upid)
	}
	var out []api.LogLine
	for i, l := range all {
		if i >= start && (limit == 0 || len(out) < limit) {
			out = append(out, api.LogLine{N: i + 1, T: l})
		}
	}
	return out, len(all), nil
}

func (r tasksRole) CancelTask(_ context.Context, upid string) error {
	if err := r.f.call("Tasks.CancelTask", "%s", upid); err != nil {
		return err
	}
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	for i := range r.f.Tasks {
		if t := &r.f.Tasks[i]; t.UPID == upid {
			t.End, t.ExitStatus = t.Start+1, "cancelled"
			return nil
		}
	}
	return model.Errorf(model.ErrNotFound, "task %s does not exist", upid)
}

type storagesRole struct{ f *Fake }

func (r storagesRole) ListStorages(context.Context) ([]api.StorageInfo, error) {
	return read(r.f, "Storages.ListStorages", func() []api.StorageInfo { return slices.Clone(r.f.Storages) })
}

func (r storagesRole) AddStorage(_ context.Context, name string, params map[string]string) error {
	return r.f.call("Storages.AddStorage", "%s %s", name, sorted(params))
}

func (r storagesRole) ChangeStorage(_ context.Context, name string, c api.StorageChange) error {
	if name != "nas" {
		return model.Errorf(model.ErrNotFound, "storage '%s' does not exist", name)
	}
	return r.f.call("Storages.ChangeStorage", "%s %s delete %q digest %q", name, sorted(c.Set), c.Delete, c.Digest)
}

func (r storagesRole) VolumePath(_ context.Context, volid string) (string, error) {
	_, file, _ := strings.Cut(volid, ":")
	return "/mnt/nas/images/" + file, r.f.fail("Storages.VolumePath")
}

func (r storagesRole) RemoveStorage(_ context.Context, name string) error {
	return r.f.call("Storages.RemoveStorage", "%s", name)
}

func (r storagesRole) Content(_ context.Context, name string) ([]storage.Volume, error) {
	if name != "nas" {
		return nil, model.Errorf(model.ErrNotFound, "storage '%s' does not exist", name)
	}
	return read(r.f, "Storages.Content", func() []storage.Volume { return slices.Clone(r.f.Volumes) })
}

func (r storagesRole) AllocateVolume(_ context.Context, name string, a storage.Allocation) (storage.Volume, error) {
	err := r.f.call("Storages.AllocateVolume", "%s vmid %d name %q format %q size %d", name, a.VMID, a.Name, a.Format, a.Size)
	return storage.Volume{ID: fmt.Sprintf("%s:%d/vm-%d-disk-1.raw", name, a.VMID, a.VMID)}, err
}

func (storagesRole) FileUsers(context.Context, string) ([]api.FileUser, error) { return nil, nil }

func (r storagesRole) DeleteVolume(ctx context.Context, volid string) (string, error) {
	err := r.f.call("Storages.DeleteVolume", "%s", volid)
	return r.f.task(ctx, "imgdel", 0, false), err
}

type filesRole struct{ f *Fake }

func (r filesRole) CheckFile(_ context.Context, name string, f storage.File) error {
	if name != "nas" {
		return model.Errorf(model.ErrNotFound, "storage '%s' does not exist", name)
	}
	return r.f.call("Files.CheckFile", "%s %s/%s", name, f.Content, f.Name)
}

func (r filesRole) Upload(ctx context.Context, name string, f storage.File, sum api.Checksum, body io.Reader) (string, error) {
	content, err := io.ReadAll(body)
	if err != nil {
		return "", err
	}
	err = r.f.call("Files.Upload", "%s %s/%s of %d bytes, %s:%s", name, f.Content, f.Name, len(content), sum.Algorithm, sum.Value)
	return r.f.task(ctx, "imgcopy", 0, false), err
}

func (r filesRole) Download(ctx context.Context, name string, f storage.File, sum api.Checksum, from api.Source) (string, error) {
	err := r.f.call("Files.Download", "%s %s/%s from %s, any certificate %t, %s:%s", name, f.Content, f.Name, from.URL, from.AnyCertificate, sum.Algorithm, sum.Value)
	if err == nil && from.Compression != "" {
		err = r.f.call("Files.Decompress", "%s", from.Compression)
	}
	return r.f.task(ctx, "download", 0, false), err
}

func (r filesRole) AskSource(_ context.Context, from api.Source) (api.SourceInfo, error) {
	return api.SourceInfo{Name: "debian.iso", Type: "application/octet-stream", Size: 4096}, r.f.call("Files.AskSource", "%s", from.URL)
}

type peersRole struct{ f *Fake }

func (r peersRole) LocalNode() string {
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	return r.f.Cluster.Local
}

func (r peersRole) RoundTripper(node string) (http.RoundTripper, error) {
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	if rt, ok := r.f.Transports[node]; ok {
		return rt, nil
	}
	for _, n := range r.f.Cluster.Nodes {
		if n.Name == node {
			return deadTransport{}, nil
		}
	}
	return nil, model.Errorf(model.ErrNotFound, "node %s is not a cluster member", node)
}

func (r peersRole) Handler() http.Handler {
	if r.f.PeerHandler != nil {
		return r.f.PeerHandler
	}
	return http.NotFoundHandler()
}

// deadTransport is the way to a node that is off.
type deadTransport struct{}

func (deadTransport) RoundTrip(*http.Request) (*http.Response, error) {
	return nil, fmt.Errorf("connect to both addresses: %w", model.ErrUnavailable)
}
