package agent_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// largeCluster is an agent in a cluster whose other nodes are simulated. Their records are renewed each second, and one
// server responds for all of them.
type largeCluster struct {
	*agenttest.Node
	srv *httptest.Server

	mu        sync.Mutex
	responses map[string][]byte // the other nodes' responses, by node and request; guarded by mu
}

const simSecret = "11111111-2222-3333-4444-555555555555"

func simNode(i int) string { return "n" + strconv.Itoa(i) }

// newLargeCluster creates a cluster of the given size with an in-memory store. Two of three guests are running.
func newLargeCluster(b testing.TB, nodes, guests int) *largeCluster {
	b.Helper()
	return largeClusterOf(agenttest.NewNode(b), nodes, guests)
}

// newLargeClusterOnEtcd is like newLargeCluster, with the agent's own etcd member.
func newLargeClusterOnEtcd(b testing.TB, nodes, guests int) *largeCluster {
	b.Helper()
	a := agenttest.NewAgentAt(b)
	a.Opts.Lease = lease.DefaultParams()
	dir, address := b.TempDir(), []string{loopback(b)}
	ca, err := certs.NewCA("crowd", time.Now())
	testutil.Must(b, err)
	pair, err := ca.Issue("n1", address, time.Now())
	testutil.Must(b, err)
	files := etcd.TLSFiles{
		CA: filepath.Join(dir, "ca.pem"), Cert: filepath.Join(dir, "node.pem"), Key: filepath.Join(dir, "node.key"),
	}
	testutil.Must(b, os.WriteFile(files.CA, certs.EncodeCert(ca.Cert), 0o600))
	testutil.Must(b, pair.Save(files.Cert, files.Key))
	server, err := etcd.Start(b.Context(), etcd.Config{
		Name: "n1", DataDir: filepath.Join(dir, "etcd"), Addresses: address, TLS: files, Token: "crowd",
		Initial: map[string][]string{"n1": etcd.PeerURLs(address, 0)},
	})
	testutil.Must(b, err)
	b.Cleanup(func() { _ = server.Close() })
	<-server.Ready()
	n := &agenttest.Node{T: b, Agent: a, Other: server, Paths: a.Opts.Paths}
	n.Bootstrap(server)
	return largeClusterOf(n, nodes, guests)
}

func largeClusterOf(n *agenttest.Node, nodes, guests int) *largeCluster {
	b := n.T
	b.Helper()
	c := &largeCluster{Node: n}
	var ops []store.Op
	write := func(key, value string) {
		if ops = append(ops, store.Put(key, []byte(value))); len(ops) == 100 {
			c.commit(ops)
			ops = nil
		}
	}
	for i := 2; i <= nodes; i++ {
		write(model.NodePrefix+simNode(i),
			string(state.MustJSON(model.Node{
				Name: simNode(i), ID: i, Mgmt: "10.0.0.1", Cluster: "10.0.1.1", Joined: 1,
			})))
	}
	for i := range guests {
		id := model.MinVMID + model.VMID(i)
		write(model.GuestConfigKey(simNode(1+i%nodes), id), fmt.Sprintf("agent: 1\nboot: order=scsi0\ncores: 4\n"+
			"memory: 4096\nname: guest-%d\nnet0: virtio=BC:24:11:00:%02X:%02X,bridge=vmbr0\n"+
			"onboot: 1\nostype: l26\nscsi0: ceph:vm-%d-disk-0,iothread=1,size=32G\nscsihw: virtio-scsi-single\n"+
			"smbios1: uuid=00000000-0000-4000-8000-%012d\ntags: web;prod\n",
			id, i>>8&255, i&255, id, i))
	}
	c.commit(ops)
	b.Cleanup(c.simulateOtherNodes(nodes, guests))
	testutil.Must(b, c.Member.Backend.Access.UpdateAccessDB(b.Context(), func(db *access.Database) error {
		db.Users["mon@pve"] = &access.User{Enabled: true, Tokens: map[string]*access.Token{"tk": {}}}
		db.Secrets["mon@pve!tk"] = access.HashToken(simSecret)
		return db.Grant(db.Privileges(access.Root), access.ACLChange{
			Path: "/", Users: []string{"mon@pve"}, Roles: []string{"PVEAuditor"}, Propagate: true,
		})
	}))
	c.Sync()
	c.srv = httptest.NewTLSServer(c.Member.Handler)
	b.Cleanup(c.srv.Close)
	return c
}

func (c *largeCluster) commit(ops []store.Op) {
	c.T.Helper()
	txn := store.Txn{Then: ops}
	ctx := context.WithoutCancel(c.T.Context())
	for _, op := range ops {
		kv, _ := state.Read(ctx, c.Other, op.Key)
		txn.If = append(txn.If, store.Cond{Key: op.Key, Revision: kv.ModRevision})
	}
	_, err := c.Other.Txn(ctx, txn)
	testutil.Must(c.T, err)
}

// setGuests sets the guest list that a node reports.
func (c *largeCluster) setGuests(node string, guests []model.Guest) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.responses[node+" guests"] = state.MustJSON(peer.Response[[]model.Guest]{Data: guests})
}

// simulateOtherNodes simulates the other nodes until end is called.
func (c *largeCluster) simulateOtherNodes(nodes, guests int) (end func()) {
	c.responses = map[string][]byte{}
	running := map[string][]model.Guest{}
	for i := range guests {
		id, node := model.MinVMID+model.VMID(i), simNode(1+i%nodes)
		g := model.Guest{
			VMID: id, Node: node, Name: "guest-" + id.String(), Status: "stopped", MemoryMiB: 4096, CPUs: 4,
			Tags: "web;prod", Agent: true, DiskSize: 32 << 30,
		}
		if i%3 > 0 {
			g.Status, g.QMPStatus, g.PID, g.Uptime, g.QEMU, g.Machine = "running", "running", 1000+i, 86400, "10.0.2",
				"pc-i440fx-10.0"
			g.Use = model.GuestUse{
				CPU: 0.37, Memory: 3 << 30, NetIn: 1, NetOut: 1 << 32, DiskRead: 1 << 34, DiskWrite: 1 << 35,
			}
		}
		running[node] = append(running[node], g)
	}
	space := storage.Capacity{Total: 1 << 44, Used: 1 << 43, Available: 1 << 43}
	for i := 2; i <= nodes; i++ {
		n := simNode(i)
		c.setGuests(n, running[n])
		c.responses[n+" info"] = state.MustJSON(map[string]any{
			"data": api.NodeInfo{
				Node: n, UptimeSec: 86400, CPU: 0.4, CPUs: 64, MemoryTotal: 1 << 39, MemoryUsed: 1 << 38,
			},
		})
		c.responses[n+" storage"] = state.MustJSON(map[string]any{"data": []api.StorageInfo{
			{Storage: "ceph", Type: "rbd", Content: "images", Shared: true, Active: true, Capacity: space},
			{Storage: "local", Type: "dir", Content: "iso", Active: true, Capacity: space},
		}})
	}
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		c.mu.Lock()
		answer := c.responses[r.Host+" "+r.URL.Path[strings.LastIndex(r.URL.Path, "/")+1:]]
		c.mu.Unlock()
		// a running guest's counters always change
		_, _ = w.Write(
			bytes.ReplaceAll(answer, []byte(`"net_in":1,`), fmt.Appendf(nil, `"net_in":%d,`, time.Now().UnixMicro())),
		)
	}))
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	renew := func(seq uint64) {
		for batch := range slices.Chunk(slices.Collect(func(yield func(int) bool) {
			for i := 2; i <= nodes && yield(i); i++ {
			}
		}), 8) { // each node writes its own records, some of them concurrently
			var ops []store.Op
			for _, i := range batch {
				ops = append(ops,
					store.Put(model.LivePrefix+simNode(i),
						state.MustJSON(model.Live{BootID: "b", Epoch: 1, Seq: seq, Online: 1})))
			}
			if ctx.Err() == nil && c.T.Context().Err() == nil {
				c.commit(ops)
			}
		}
	}
	renew(1)
	wg.Go(func() {
		for seq := uint64(2); ; seq++ {
			select {
			case <-time.After(time.Second):
				renew(seq)
			case <-ctx.Done():
				return
			}
		}
	})
	c.Sync()
	others, _ := c.Member.Backend.Peers.(*peer.Client)
	others.TLS = &tls.Config{MinVersion: tls.VersionTLS13} // unused: dial opens the connections
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "tcp", srv.Listener.Addr().String())
	}
	for i := 2; i <= nodes; i++ {
		tr := testutil.Value(others.RoundTripper(simNode(i)))(c.T).(*http.Transport)
		tr.DialContext, tr.DialTLSContext = dial, dial
	}
	return func() { cancel(); wg.Wait(); srv.Close() }
}

// resourcesOf returns the resource list, by ID.
func (c *largeCluster) resourcesOf() map[string]map[string]any {
	c.T.Helper()
	req, err := http.NewRequestWithContext(c.T.Context(), http.MethodGet, c.srv.URL+"/api2/json/cluster/resources", nil)
	testutil.Must(c.T, err)
	req.Header.Set("Authorization", "PVEAPIToken=mon@pve!tk="+simSecret)
	resp, err := c.srv.Client().Do(req)
	testutil.Must(c.T, err)
	defer resp.Body.Close()
	var answer struct{ Data []map[string]any }
	testutil.Must(c.T, json.NewDecoder(resp.Body).Decode(&answer))
	out := map[string]map[string]any{}
	for _, o := range answer.Data {
		id, _ := o["id"].(string)
		out[id] = o
	}
	return out
}

func TestPolledResourceListShowsChangesAtOnce(t *testing.T) {
	c := newLargeCluster(t, 3, 6) // two guests per node
	want := func(when, id string, values map[string]any) {
		t.Helper()
		got := c.resourcesOf()[id]
		for k, v := range values {
			if fmt.Sprint(got[k]) != fmt.Sprint(v) {
				t.Errorf("%s, %s: %s is %v, want %v", when, id, k, got[k], v)
			}
		}
	}
	want("at first", "qemu/104", map[string]any{
		"node": "n2", "status": "running", "name": "guest-104", "maxcpu": 4, "uptime": 86400,
	})
	want("at first", "qemu/100", map[string]any{"node": "n1", "status": "stopped"})
	want("at first", "node/n3", map[string]any{"status": "online", "maxcpu": 64})
	want("at first", "storage/n3/ceph", map[string]any{"shared": 1, "status": "available"})
	c.Put(model.GuestConfigKey("n1", 200), "name: new\nmemory: 512\n")
	want("after it was created", "qemu/200", map[string]any{
		"node": "n1", "status": "stopped", "name": "new", "maxmem": float64(512 << 20),
	})
	c.Delete(model.GuestConfigKey("n1", 200))
	want("after it was destroyed", "qemu/200", map[string]any{"node": nil})
	testutil.Must(t, c.Member.Backend.Access.UpdateAccessDB(t.Context(), func(b *access.Database) error {
		return b.Grant(b.Privileges(access.Root), access.ACLChange{
			Path: "/vms/104", Users: []string{"mon@pve"}, Roles: []string{"NoAccess"}, Propagate: true,
		})
	}))
	want("after the user lost the privileges", "qemu/104", map[string]any{"node": nil})
	want("after the user lost the privileges", "qemu/101", map[string]any{"node": "n2"})
}
