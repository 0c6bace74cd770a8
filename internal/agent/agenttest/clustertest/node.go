package clustertest

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent"
	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/agenttest/guesttest"
	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

const qemuVersion = "10.0.13"

// Node is a machine of a cluster. Its files survive a power loss.
type Node struct {
	Name string
	Machine

	cluster *Cluster
	record  model.Node
	boots   int
	current atomic.Pointer[boot] // nil without power
}

// boot is a node from power-on to power-off.
type boot struct {
	agent  *agent.Agent
	member *agent.Member
	store  *agenttest.Store
}

// IsOn reports whether the node has power.
func (n *Node) IsOn() bool { return n.current.Load() != nil }

// Member returns the components of a node that has power.
func (n *Node) Member() *agent.Member { return n.current.Load().member }

// API returns the backends of a node that has power.
func (n *Node) API() server.Backend { return n.Member().Backend }

// OnTxn calls f before each transaction of the node, until it loses power. An error from f fails the transaction.
func (n *Node) OnTxn(f func(store.Txn) error) { n.current.Load().store.OnTxn(f) }

// Dir returns the directory of a storage on this node.
func (n *Node) Dir(storage string) string {
	if storage == Shared {
		return filepath.Join(n.cluster.dir, Shared)
	}
	return filepath.Join(n.root(), storage)
}

func (n *Node) root() string { return filepath.Join(n.cluster.dir, n.Name) }

func (n *Node) paths() nodeconfig.Paths {
	in := func(name string) string { return filepath.Join(n.root(), name) }
	return nodeconfig.Paths{Config: in("agent.json"), State: in("state"), Run: in("run"), CgroupRoot: in("cgroup")}
}

// Task waits for the task that a backend of this node has started, and until the cluster has reacted to it.
func (n *Node) Task(upid string, err error) error {
	defer n.cluster.Settle()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(n.cluster.T.Context(), taskLimit)
	defer cancel()
	if err = n.current.Load().agent.Tasks.Wait(ctx, upid); ctx.Err() != nil {
		log := n.cluster.Log("")
		n.cluster.T.Fatalf("task %s has not ended after %v; end of the log:\n%s", upid, taskLimit,
			strings.Join(log[max(0, len(log)-30):], "\n"))
	}
	return err
}

// taskLimit ends a test whose task never ends. It is simulated time.
const taskLimit = 10 * time.Minute

// PowerOn boots the node and starts its agent.
func (n *Node) PowerOn() {
	c, paths := n.cluster, n.paths()
	config := nodeconfig.Config{Node: n.Name, Mgmt: n.record.Mgmt, Cluster: n.record.Cluster, Bridge: "vmbr0"}
	testutil.Must(c.T, errors.Join(
		os.RemoveAll(paths.Run), os.RemoveAll(paths.CgroupRoot),
		os.WriteFile(paths.Config, state.MustJSON(config), 0o600),
	))
	log := slog.New(slog.NewTextHandler(&c.log, nil)).With("on", n.Name)
	a, err := agent.New(c.T.Context(), agent.Options{Paths: paths, Lease: lease.DefaultParams(), Log: log})
	testutil.Must(c.T, err)
	n.boots++
	a.BootID = fmt.Sprintf("%s-boot-%d", n.Name, n.boots)
	a.Host.SetVersion(qemuVersion, nil)
	a.Host.SetProbed(qemu.Accel{Name: qemu.TCG}, qemu.Host{}, nil)
	id := agent.Identity{Name: n.Name, Cluster: c.identity, CAFingerprint: certs.Fingerprint(c.ca.Cert)}
	b := &boot{agent: a, store: agenttest.NewStore(c.data)}
	b.member = agent.NewMember(id.At(netip.MustParseAddr(n.record.Cluster), netip.MustParseAddr(n.record.Mgmt)), log)
	b.member.Wire(a, nodeStore{b.store, n.root()}, a.Opts.Lease)
	b.member.Peers.Transport = func(to string) http.RoundTripper { return link{n, c.Node(to)} }
	c.Install(b.member, guesttest.Host{Name: n.Name, MemoryMiB: n.MemoryMiB, Bridges: n.Bridges, IsOn: n.IsOn})
	n.current.Store(b)
	run(b.member)
	a.Current.Store(b.member)
}

// run starts the routines that take part in HA and migration, in the order in which the agent does.
func run(m *agent.Member) {
	m.Routines.Go(func() { m.Cache.Run(m.Ctx) })
	<-m.Cache.Loaded()
	m.MigrationTarget.ResolveInterrupted(m.Ctx)
	m.StartLease()
	for _, routine := range []func(context.Context){
		m.Disks.RecoverInterrupted, m.Provisioner.RecoverInterrupted, m.Snippets.Run, m.Leftovers.Run,
		func(ctx context.Context) { m.MigrationSource.ResumeRestarts(ctx, m.Log) },
		m.Manager.Run, m.Manager.KeepLastValid, m.Worker.Run, m.WatchQuorum, m.Fencing.Run, m.Fencing.Readmit,
		m.Synchronous.Run, m.Failovers.Run, m.Idle.Run, m.Bridges.Run, m.Verdicts.Run,
	} {
		m.Routines.Go(func() { routine(m.Ctx) })
	}
}

// PowerOff cuts the node's power: from this instant, it writes nothing to the store and runs no guest.
func (n *Node) PowerOff() {
	b := n.current.Swap(nil)
	if b == nil {
		return
	}
	b.store.SetQuorate(false)
	b.member.Cancel()
	n.cluster.KillAll(n.Name)
	b.agent.Tasks.Stop(guesttest.ErrNoPower)
	b.member.Close()
}

// link carries the requests of one agent to another.
type link struct{ from, to *Node }

func (l link) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Body == nil {
		r.Body = http.NoBody
	}
	defer r.Body.Close()
	b := l.to.current.Load()
	if b == nil || !l.from.IsOn() {
		return nil, guesttest.ErrNoPower
	}
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	defer context.AfterFunc(b.member.Ctx, cancel)()
	r = r.Clone(ctx)
	cert := &x509.Certificate{Subject: pkix.Name{CommonName: l.from.Name}}
	r.TLS = &tls.ConnectionState{
		PeerCertificates: []*x509.Certificate{cert}, VerifiedChains: [][]*x509.Certificate{{cert}},
	}
	response := httptest.NewRecorder()
	b.member.Peers.Handler().ServeHTTP(response, r)
	if l.to.current.Load() != b {
		return nil, guesttest.ErrNoPower
	}
	return response.Result(), nil
}
