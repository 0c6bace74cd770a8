// Package demotest is a real node with members, storages and guests, for tests of handlers and commands. Only what
// needs root or depends on the host is replaced: the guests' processes (package guesttest), the machine (host.go,
// network.go), its disks, Ceph, and the inside of containers and backups. Only tests import it.
//
// Invariant: the node starts no guest process, opens no connection to another machine and leaves the host alone.
// Start reading with [New].
package demotest

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"math"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent"
	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/agenttest/guesttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

// Start is the time of fixed data, in Unix seconds: 2026-01-02 03:04:05 UTC.
const Start = 1767323045

// Node is n1 of a cluster whose members n2 and n3 are offline. It has the stopped VMs 100 and 101, and n2 has 102; none
// has a disk. The storages nas and ssd are shared, local takes only backups, and tank only disks. Set the exported
// fields while no request is served.
type Node struct {
	*agenttest.Node
	Backend server.Backend
	// Processes are those of the guests of all members.
	Processes *guesttest.Processes
	// Dir has the directory of each storage.
	Dir string
	// PlanOnly ends each restore and each recorded change of a guest as soon as it is authorized, so that a table of
	// permissions can send its requests in any order.
	PlanOnly bool
	// Seen is what `sauh doctor` finds on the machine.
	Seen doctor.Node
	// Console and Display serve a connection to a serial port or a login, and to a VNC display. nil echoes.
	Console, Display func(port net.Conn)
	// CephHealthy brings the third OSD up.
	CephHealthy atomic.Bool

	calls
	opened, closed atomic.Int32 // consoles
	alarms         alarms
	jobs           atomic.Pointer[[]api.Replication]
	links          sync.Map // the http.RoundTripper of each member that can be reached
	members        []*Node  // those that this node has started
}

// New returns a node that is closed when the test ends.
func New(t testing.TB) *Node {
	t.Helper()
	dir := t.TempDir() // first, so that it is removed after the node's tasks have ended
	processes := new(guesttest.Processes)
	t.Cleanup(processes.Close)
	n := &Node{Node: agenttest.NewNode(t), Processes: processes, Dir: dir}
	processes.Store = n.Other
	n.addMembers()
	n.addStorages()
	n.Put(model.GuestConfigKey("n1", 100), "cores: 2\nmemory: 512\nname: web\n")
	n.Put(model.GuestConfigKey("n1", 101), "name: db\n")
	n.Put(model.GuestConfigKey("n2", 102), "name: mail\n")
	for _, name := range []string{"n1", "n2", "n3"} { // each member has applied every change of the guest networks
		n.Put(sdn.StatusPrefix+name, string(state.MustJSON(sdn.Status{Revision: math.MaxInt64})))
	}
	n.wire()
	return n
}

// wire brings the node online and assembles its backend.
func (n *Node) wire() {
	m := n.Member
	n.Processes.Install(m, guesttest.Host{
		Name: m.Name, MemoryMiB: memoryMiB, Bridges: []string{"vmbr0"}, IsOn: func() bool { return true },
	})
	n.SetOnline(m.Name)
	n.SetEpoch(1)
	testutil.Must(n.T, m.Liveness.Guard.Renew(n.T.Context(), 1, sys.BootTime()+n.Agent.Opts.Lease.Lease))
	m.Peers.Transport = func(node string) http.RoundTripper {
		link, _ := n.links.LoadOrStore(node, unreachable{})
		return link.(http.RoundTripper)
	}
	n.Backend = m.Backend
	n.replaceHost()
	n.recordGuestChanges()
	b := &n.Backend
	b.BackupRuns, b.Restores, b.Network = runs{b.BackupRuns, n}, restores{b.Restores, n}, n.network()
	b.Ceph, b.CephNode, b.NodeDisks, b.BackupFiles = cephCluster{n}, cephCluster{n}, nodeDisks{n}, backupContent{n}
	b.Containers, b.ContainerVolumes = containers{b.Containers, n, new(sync.Map)}, containerVolumes{n}
	b.Images, b.Replications, b.Alarms = registry{b.Images, n}, jobs{b.Replications, n}, &n.alarms

	// The SDN service sees each member as online, and with this member's interfaces.
	m.SDN.Online = func(string) bool { return true }
	m.SDN.Interfaces = func(ctx context.Context, _ string) ([]api.Interface, error) {
		return b.HostSettings.Interfaces(ctx)
	}
}

const memoryMiB = 8192

// SetOnline renews a member's lease, which lasts for the whole test.
func (n *Node) SetOnline(member string) {
	n.T.Helper()
	for seq := range 2 {
		n.Put(model.LivePrefix+member, fmt.Sprintf(`{"boot_id":%q,"epoch":1,"seq":%d}`, n.Agent.BootID, seq+1))
	}
}

// StartMember starts the agent of n2 or n3 on the same store and storages, and connects it to this node. opts are those
// of its API. Migrations are unencrypted from then on, because a simulated QEMU takes no key.
func (n *Node) StartMember(name string, opts server.Options) *Node {
	n.T.Helper()
	n.Put(state.DatacenterKey, n.Get(state.DatacenterKey)+"migration: insecure\n")
	a, record := agenttest.NewAgentAt(n.T), testutil.Value(n.Member.Roster.Node(name))(n.T)
	id := agent.Identity{Name: name, Cluster: n.Member.Cluster}
	m := agent.NewMember(id.At(netip.MustParseAddr(record.Cluster), netip.MustParseAddr(record.Mgmt)), a.Log)
	other := &Node{Processes: n.Processes, Dir: n.Dir, Node: &agenttest.Node{
		T: n.T, Agent: a, Member: m, Store: agenttest.NewStore(n.Cluster), Cluster: n.Cluster,
		Other: n.Cluster.Open(name),
		Paths: a.Opts.Paths, CA: n.CA,
	}}
	m.Wire(a, other.Store, a.Opts.Lease)
	other.HoldLease()
	n.T.Cleanup(other.Close)
	other.StartCache()
	other.wire()
	other.SetOnline(n.Member.Name) // the other agent must observe a lease renewal itself
	n.Connect(name, n.serve(other, opts))
	other.Connect(n.Member.Name, other.serve(n, server.Options{}))
	n.members = append(n.members, other)
	n.Settle()
	return other
}

// serve returns a connection on which this node is known to the API of another by its certificate.
func (n *Node) serve(to *Node, opts server.Options) http.RoundTripper {
	handler, cert := server.New(to.Backend, opts), &x509.Certificate{Subject: pkix.Name{CommonName: n.Member.Name}}
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.TLS = &tls.ConnectionState{
			PeerCertificates: []*x509.Certificate{cert}, VerifiedChains: [][]*x509.Certificate{{cert}},
		}
		handler.ServeHTTP(w, r)
	}))
	n.T.Cleanup(func() { srv.CloseClientConnections(); srv.Close() })
	return &http.Transport{
		ExpectContinueTimeout: time.Minute, DisableCompression: true,
		DialTLSContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, srv.Listener.Addr().String())
		},
	}
}

// Connect sends this node's requests for a member to link.
func (n *Node) Connect(member string, link http.RoundTripper) { n.links.Store(member, link) }

type unreachable struct{}

func (unreachable) RoundTrip(*http.Request) (*http.Response, error) { return nil, model.ErrUnavailable }

// ChangeUsers changes the users and permissions on all members.
func (n *Node) ChangeUsers(change func(*access.Database)) {
	n.T.Helper()
	testutil.Must(n.T,
		n.Member.Accounts.UpdateAccessDB(n.T.Context(), func(b *access.Database) error { change(b); return nil }))
	n.syncAll()
}

// Users returns the users and permissions.
func (n *Node) Users() *access.Database {
	n.T.Helper()
	n.Sync()
	return testutil.Value(n.Member.Accounts.AccessDB())(n.T)
}

func (n *Node) syncAll() {
	n.T.Helper()
	n.Sync()
	for _, m := range n.members {
		m.Sync()
	}
}

// Mask replaces what differs between two runs in an output.
func (n *Node) Mask(text string) string {
	text = strings.ReplaceAll(text, n.Dir, "$DIR")
	for _, mask := range [][2]string{
		{`UPID:(n\d)(:[0-9A-F]+){3}:`, "UPID:$1:STAMP:"},
		{`\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b`, "$$UUID"},
		{`\b([0-9a-f]{40}|[0-9A-F]{40})\b`, "$$DIGEST"},
		{`\b([0-9A-F]{2}:){31}[0-9A-F]{2}\b|\b[0-9a-f]{64}\b`, "$$SHA256"},
		{`pc-i440fx-[\d.]+(\+sauh\d+)?`, "$$MACHINE"},
		{`_site\.[0-9a-f]{8}_`, "_site.$${SOURCE}_"},
		{`\b20[2-5]\d-\d\d-\d\d \d\d:\d\d:\d\d(\.\d+)?`, "YYYY-MM-DD hh:mm:ss"},
	} {
		text = regexp.MustCompile(mask[0]).ReplaceAllString(text, mask[1])
	}
	return text
}

func (n *Node) addMembers() {
	member := testutil.Value(n.Member.Roster.Node("n1"))(n.T)
	member.Level = ha.Level // all have this release's feature level (protocol version)
	member.MemoryMiB, member.CPUs, member.Accel = memoryMiB, 4, qemu.TCG
	member.QEMU, _, _ = n.Agent.Host.AwaitQEMU(n.T.Context())
	for id := 1; id <= 3; id++ {
		member.Name, member.ID, member.MemberID = fmt.Sprint("n", id), id, fmt.Sprint(id)
		member.Mgmt, member.Cluster = fmt.Sprint("10.0.0.", id), fmt.Sprint("10.0.1.", id)
		n.Put(model.NodePrefix+member.Name, string(state.MustJSON(member)))
	}
}

func (n *Node) addStorages() {
	var text strings.Builder
	for _, s := range [][2]string{
		{"nas", "images,rootdir,backup,iso,snippets,import,vztmpl\n\tshared 1\n\tprune-backups keep-last=3"},
		{"ssd", "images,iso\n\tshared 1"},
		{"local", "backup"},
		{"tank", "images"},
	} {
		dir := filepath.Join(n.Dir, s[0])
		testutil.Must(n.T, os.Mkdir(dir, 0o755))
		text.WriteString(fmt.Sprintf("dir: %s\n\tpath %s\n\tcontent %s\n\n", s[0], dir, s[1]))
	}
	n.Put(state.StorageCfgKey, text.String())
}

// NeedQEMU skips a test that creates, imports, restores or starts guests on a machine without QEMU.
func (n *Node) NeedQEMU() {
	n.T.Helper()
	for _, program := range []string{qemu.Binary, "qemu-img"} {
		if _, err := exec.LookPath(program); err != nil {
			n.T.Skip("needs " + program)
		}
	}
}

// AddFile creates a sparse file below Dir.
func (n *Node) AddFile(name string, size int64) {
	n.T.Helper()
	n.write(filepath.Join(n.Dir, name), "")
	testutil.Must(n.T, os.Truncate(filepath.Join(n.Dir, name), size))
}

func (n *Node) write(file, text string) {
	n.T.Helper()
	testutil.Must(n.T, os.MkdirAll(filepath.Dir(file), 0o755))
	testutil.Must(n.T, os.WriteFile(file, []byte(text), 0o644))
}

// Settle waits until all tasks have ended and the node shows their results.
func (n *Node) Settle() {
	n.T.Helper()
	n.WaitForTasks()
	n.SettleMembers()
}

// SettleMembers is Settle without waiting for the tasks of this node.
func (n *Node) SettleMembers() {
	n.T.Helper()
	for _, m := range n.members {
		m.WaitForTasks()
	}
	n.syncAll()
}

// Fingerprint changes with each write to the store, each task, each recorded call and each file of a backup on nas.
func (n *Node) Fingerprint() string {
	n.T.Helper()
	_, revision, err := n.Other.List(n.T.Context(), "none/", store.Linearizable)
	testutil.Must(n.T, err)
	tasks := testutil.Value(n.Agent.Tasks.ListTasks(n.T.Context()))(n.T)
	files, _ := os.ReadDir(n.dump()) // it may not exist
	return fmt.Sprint(revision, len(tasks), len(n.Calls()), files)
}

// EndEvents makes each event stream end after the events that have already happened. Call it before a server gets
// n.Backend.
func (n *Node) EndEvents() { n.Backend.Events = pastEvents{n.Backend.Events} }

type pastEvents struct{ api.Events }

func (pastEvents) Done() <-chan struct{} {
	done := make(chan struct{})
	close(done)
	return done
}
