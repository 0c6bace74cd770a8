// Package demotest is a real node with the members and guests of the fake in package apitest, for tests of handlers
// and commands. Only what needs root or depends on the host is replaced. Only tests import it.
//
// Invariant: the node starts no guest, opens no connection to another member and leaves the host's network alone.
// Start reading with [New].
package demotest

import (
	"context"
	"crypto/tls"
	"fmt"
	"math"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/apitest"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

// Node is n1 of a cluster whose members n2 and n3 are offline. It has the stopped VMs 100 and 101, and n2 has 102; none
// has a disk. The storages nas and ssd are shared, local takes only backups, and tank only disks.
type Node struct {
	*agenttest.Node
	Backend server.Backend
	// Fake provides the host's interfaces, the firewall log and the files in backups. Its Calls also list the requests
	// for backups, restores and network changes, whose options leave no trace here.
	Fake *apitest.Fake
	// Dir has the directory of each storage.
	Dir string
	// PlanOnly ends each restore as soon as it is authorized.
	PlanOnly bool
}

// New returns a node that is closed when the test ends.
func New(t testing.TB) *Node {
	t.Helper()
	dir := t.TempDir() // first, so that it is removed after the node's tasks have ended
	n := &Node{Node: agenttest.NewNode(t), Fake: apitest.New(), Dir: dir}
	n.addMembers()
	n.addStorages()
	n.Put(model.GuestConfigKey("n1", 100), "cores: 2\nmemory: 512\nname: web\n")
	n.Put(model.GuestConfigKey("n1", 101), "name: db\n")
	n.Put(model.GuestConfigKey("n2", 102), "name: mail\n")

	b, canned := n.Member.Backend, n.Fake.Backend()
	b.Surroundings, b.FirewallLog, b.BackupFiles = canned.Surroundings, canned.FirewallLog, canned.BackupFiles
	b.BackupRuns, b.Restores, b.Network = runs{b.BackupRuns, n}, restores{b.Restores, n}, n.network()
	n.Backend = b

	// To the guest networks, each member is online, has the fake's interfaces, and has applied every change.
	n.Member.SDN.Online = func(string) bool { return true }
	n.Member.SDN.Interfaces = func(ctx context.Context, _ string) ([]api.Interface, error) {
		return canned.Surroundings.Interfaces(ctx)
	}
	for _, name := range []string{"n1", "n2", "n3"} {
		n.Put(sdn.StatusPrefix+name, string(state.MustJSON(sdn.Status{Revision: math.MaxInt64})))
	}
	return n
}

func (n *Node) addMembers() {
	for seq := range 2 { // one renewal keeps the node online for the whole test
		n.Put(model.LivePrefix+"n1", fmt.Sprintf(`{"boot_id":%q,"epoch":1,"seq":%d}`, n.Agent.BootID, seq+1))
	}
	member := testutil.Value(n.Member.Roster.Node("n1"))(n.T)
	member.Level = ha.Level // all run this release
	for id := 1; id <= 3; id++ {
		member.Name, member.ID, member.MemberID = fmt.Sprint("n", id), id, fmt.Sprint(id)
		member.Mgmt, member.Cluster = fmt.Sprint("10.0.0.", id), fmt.Sprint("10.0.1.", id)
		n.Put(model.NodePrefix+member.Name, string(state.MustJSON(member)))
		Disconnect(n.Node, member.Name)
	}
}

// Disconnect makes each connection to a member fail without a packet, until its addresses or its lease change.
func Disconnect(n *agenttest.Node, member string) {
	n.T.Helper()
	n.Member.Peers.TLS = &tls.Config{MinVersion: tls.VersionTLS13}
	transport := testutil.Value(n.Member.Peers.RoundTripper(member))(n.T).(*http.Transport)
	transport.DialContext = func(context.Context, string, string) (net.Conn, error) { return nil, model.ErrUnavailable }
}

func (n *Node) addStorages() {
	text := ""
	for _, s := range [][2]string{
		{"nas", "images,rootdir,backup,iso,snippets\n\tshared 1\n\tprune-backups keep-last=3"},
		{"ssd", "images,iso\n\tshared 1"},
		{"local", "backup"},
		{"tank", "images"},
	} {
		dir := filepath.Join(n.Dir, s[0])
		testutil.Must(n.T, os.Mkdir(dir, 0o755))
		text += fmt.Sprintf("dir: %s\n\tpath %s\n\tcontent %s\n\n", s[0], dir, s[1])
	}
	n.Put(state.StorageCfgKey, text)
}

// NeedQEMU skips a test that creates, imports or restores VMs on a machine without QEMU.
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
	n.Sync()
}

// Fingerprint changes with each write to the store, each task, each recorded call and each file of a backup on nas.
func (n *Node) Fingerprint() string {
	n.T.Helper()
	_, revision, err := n.Other.List(n.T.Context(), "none/", store.Linearizable)
	testutil.Must(n.T, err)
	tasks := testutil.Value(n.Agent.Tasks.ListTasks(n.T.Context()))(n.T)
	files, _ := os.ReadDir(n.dump()) // it may not exist
	return fmt.Sprint(revision, len(tasks), n.Fake.CallCount(), files)
}
