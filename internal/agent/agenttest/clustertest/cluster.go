// Package clustertest runs a cluster of fully wired agents on one in-memory store, in simulated time.
//
// The agents are real: leases, HA, the start path, planning, migration, failover and the API's backends, on directory
// storages with real files. The fakes are the guests' processes and the guard, which is the node's self-fencing daemon
// (package guesttest), the network between the agents (node.go) and the copying of replicas (replicas.go). Nothing
// needs root or a socket.
//
// Time is that of testing/synctest, so production timeouts cost no wall-clock time and never expire because the machine
// is slow. It advances only while every goroutine is blocked, so a component that listens on a socket or keeps a child
// process stops it, and must not run here. Start reading with [Run].
package clustertest

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"uuid"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/agenttest/guesttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/mem"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

// The storages of a cluster. All are directories, and accept every content.
const (
	// Shared is the same directory on all nodes.
	Shared = "nas"
	// Local and Pool are a different directory on each node.
	Local = "loc"
	Pool  = "tank"
)

// Machine describes the hardware of a node.
type Machine struct {
	MemoryMiB int64
	Bridges   []string
}

// Cluster is a running cluster. Its methods are for the test's goroutine.
type Cluster struct {
	*guesttest.Processes
	T     *testing.T
	Nodes []*Node
	// Store is a handle on the store that never loses its quorum.
	Store *mem.Store

	dir      string
	data     *mem.Cluster
	identity model.Cluster
	ca       certs.Pair
	log      logBuffer
	stalled  sync.Map // the IDs of guests whose replicas are not updated
}

// Run calls test with a cluster whose nodes n1, n2 and so on are online. It changes the boot clock of the whole
// process, so all tests of the package must use it.
func Run(t *testing.T, machines []Machine, test func(*Cluster)) {
	t.Helper()
	agenttest.RequireQEMUImg(t)
	testutil.NeedQEMU(t)
	sys.SimulateBoot(time.Date(1999, 12, 31, 23, 0, 0, 0, time.UTC)) // an hour before simulated time begins
	synctest.Test(t, func(t *testing.T) {
		c := &Cluster{T: t, dir: tempDir(t), data: mem.New()}
		c.Store = c.data.Open("test")
		c.Processes = &guesttest.Processes{Store: c.Store}
		c.bootstrap(machines)
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer func() {
			cancel()
			wg.Wait()
			for _, n := range c.Nodes {
				n.PowerOff()
			}
			c.Close()
			time.Sleep(time.Hour) // let abandoned requests time out
		}()
		for _, n := range c.Nodes {
			n.PowerOn()
		}
		wg.Go(func() { c.replicate(ctx) })
		c.Wait(3 * time.Second)
		test(c)
	})
}

// tempDir prefers memory, because the agents sync many small files.
func tempDir(t *testing.T) string {
	var fs unix.Statfs_t
	if err := unix.Statfs("/dev/shm", &fs); err != nil || fs.Flags&unix.ST_NOEXEC != 0 { // hook scripts must run
		return t.TempDir()
	}
	dir, err := os.MkdirTemp("/dev/shm", "sauh")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

func (c *Cluster) bootstrap(machines []Machine) {
	var err error
	c.ca, err = certs.NewCA("test", time.Now())
	testutil.Must(c.T, err)
	c.identity = model.Cluster{Name: "test", UUID: uuid.New().String()}
	c.Put(model.ClusterKey, string(state.MustJSON(c.identity)))
	const section = "dir: %s\n\tpath %s\n\tcontent images,rootdir,iso,snippets\n"
	c.Put(state.StorageCfgKey, fmt.Sprintf(section+"\tshared 1\n\n"+section+"\n"+section,
		Shared, filepath.Join(c.dir, Shared), Local, anyNode+"/"+Local, Pool, anyNode+"/"+Pool))
	c.Put(state.DatacenterKey, "migration: insecure\n") // QEMU would get its TLS key as a file descriptor
	for i, m := range machines {
		n := &Node{Name: fmt.Sprintf("n%d", i+1), Machine: m, cluster: c}
		n.record = model.Node{
			Name: n.Name, ID: i + 1, Votes: 1, Mgmt: fmt.Sprintf("127.0.0.%d", i+1),
			Cluster:   fmt.Sprintf("127.0.1.%d", i+1),
			MemoryMiB: m.MemoryMiB, CPUs: 16, QEMU: qemuVersion, Accel: qemu.TCG, Level: ha.Level,
		}
		c.Nodes = append(c.Nodes, n)
		c.Put(model.NodePrefix+n.Name, string(state.MustJSON(n.record)))
		for _, name := range []string{Shared, Local, Pool} {
			testutil.Must(c.T, os.MkdirAll(n.Dir(name), 0o755))
		}
	}
}

// Node returns nil for an unknown name.
func (c *Cluster) Node(name string) *Node {
	if i := slices.IndexFunc(c.Nodes, func(n *Node) bool { return n.Name == name }); i >= 0 {
		return c.Nodes[i]
	}
	return nil
}

// Online lists the nodes that have power.
func (c *Cluster) Online() []*Node {
	return slices.DeleteFunc(slices.Clone(c.Nodes), func(n *Node) bool { return !n.IsOn() })
}

// Wait lets simulated time pass.
func (c *Cluster) Wait(d time.Duration) { time.Sleep(d) }

// Settle returns when all agents have done what they can do without waiting.
func (c *Cluster) Settle() { c.Wait(time.Millisecond) }

// Await waits for up to limit until ok holds, and reports whether it does.
func (c *Cluster) Await(limit time.Duration, ok func() bool) bool {
	for end := time.Now().Add(limit); !ok(); c.Wait(250 * time.Millisecond) {
		if time.Now().After(end) {
			return false
		}
	}
	return true
}

// Put writes a key unconditionally.
func (c *Cluster) Put(key, value string) {
	c.T.Helper()
	agenttest.PutKey(c.T, c.Store, key, value)
	c.Settle()
}

// Get returns a key's value, or "" if there is none.
func (c *Cluster) Get(key string) string {
	kv, _ := c.Store.Get(context.Background(), key, store.Linearizable) // this view fails for no other reason
	return string(kv.Value)
}

// Guest returns the node that owns a guest and the guest's configuration, or nil twice.
func (c *Cluster) Guest(id model.VMID) (*Node, *pveconf.Guest) {
	for _, n := range c.Nodes {
		for _, kind := range []model.GuestKind{model.VM, model.CT} {
			if kv, err := c.Store.Get(context.Background(), kind.ConfigKey(n.Name, id),
				store.Linearizable); err == nil {
				conf, err := pveconf.ParseKind(kind, kv.Value)
				if err != nil {
					c.T.Errorf("%s: %v", kv.Key, err)
				}
				return n, conf
			}
		}
	}
	return nil, nil
}

// Log returns the lines that the agents have logged and that contain text.
func (c *Cluster) Log(text string) []string {
	c.log.mu.Lock()
	defer c.log.mu.Unlock()
	return slices.DeleteFunc(strings.Split(c.log.text.String(), "\n"), func(line string) bool {
		return !strings.Contains(line, text)
	})
}

type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}
