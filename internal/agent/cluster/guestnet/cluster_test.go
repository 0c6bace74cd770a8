package guestnet

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"testing"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/mem"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/host/vnet"
	"sauh.dev/sauh/internal/testutil"
)

// cluster is three nodes' services on a store in memory.
type cluster struct {
	t     testing.TB
	store store.Store
	nodes map[string]*Service
	// bridges has the bridge of each port that a test declares to be connected.
	bridges sync.Map
}

// newCluster starts the services. set, if not nil, replaces the nodes' kernels.
func newCluster(t testing.TB, set func(node string) func(context.Context, vnet.Spec) map[string]error) *cluster {
	stores := mem.New()
	c := &cluster{t: t, store: stores.Open("test"), nodes: map[string]*Service{}}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	for i := 1; i <= 3; i++ {
		name := fmt.Sprint("n", i)
		c.put(model.NodePrefix+name, model.Node{
			Name: name, ID: i, Mgmt: fmt.Sprint("10.10.1.", i), Cluster: fmt.Sprint("10.10.2.", i),
		})
		st, log := stores.Open(name), slog.New(slog.NewTextHandler(t.Output(), nil)).With("node", name)
		s := New(Deps{
			Node: name, Log: log, Store: st, Cache: storecache.New(st, log, nil),
			Running:        func(model.VMID) bool { return false },
			Set:            func(context.Context, vnet.Spec) map[string]error { return nil },
			BridgeOf:       c.bridgeOf,
			BoundDir:       t.TempDir(),
			PublishBridges: func(context.Context) error { return nil },
			Resolve: func(_ context.Context, host string) ([]netip.Addr, error) {
				return map[string][]netip.Addr{"nas.test": {netip.MustParseAddr("192.0.2.20")}}[host], nil
			},
		})
		if set != nil {
			s.Set = set(name)
		}
		wg.Go(func() { s.Cache.Run(ctx) })
		<-s.Cache.Loaded()
		wg.Go(func() { s.Run(ctx) })
		c.nodes[name] = s
	}
	t.Cleanup(func() { cancel(); wg.Wait() })
	return c
}

func (c *cluster) bridgeOf(port string) string {
	value, _ := c.bridges.Load(port)
	bridge, _ := value.(string)
	return bridge
}

// write changes keys in one transaction; nil deletes. It returns when all nodes see that.
func (c *cluster) write(values map[string][]byte) {
	c.t.Helper()
	var txn store.Txn
	for key, value := range values {
		kv := testutil.Value(state.Read(c.t.Context(), c.store, key))(c.t)
		txn.If = append(txn.If, store.Cond{Key: key, Revision: kv.ModRevision})
		txn.Then = append(txn.Then, store.Op{Key: key, Value: value, Delete: value == nil})
	}
	testutil.Value(c.store.Txn(c.t.Context(), txn))(c.t)
	c.sync()
}

func (c *cluster) sync() {
	for _, s := range c.nodes {
		testutil.Must(c.t, s.catchUp(c.t.Context()))
	}
}

func (c *cluster) put(key string, value any) { c.write(map[string][]byte{key: state.MustJSON(value)}) }

func private(name string, tag int, prefix string) sdn.Network {
	p := netip.MustParsePrefix(prefix)
	return sdn.Network{
		Name: name, Zone: name, Type: sdn.VXLAN, Tag: tag, DHCP: true,
		Subnets: []sdn.Subnet{{Prefix: p, Gateway: p.Addr().Next(), SNAT: true}},
	}
}

// apply returns when the nodes have built the networks and taken their own addresses.
func (c *cluster) apply(networks ...sdn.Network) {
	c.t.Helper()
	c.put(sdn.AppliedKey, sdn.Applied{Networks: networks})
	for _, s := range c.nodes {
		testutil.Must(c.t, s.reconcileLeases(c.t.Context()))
	}
	c.reconcile()
}

func (c *cluster) reconcile() {
	c.t.Helper()
	c.sync()
	for name, s := range c.nodes {
		if status := s.Apply(c.t.Context()); len(status.Problems) > 0 {
			c.t.Fatalf("%s: %v", name, status.Problems)
		}
	}
}

func macOf(id model.VMID) string {
	return fmt.Sprintf("BC:24:11:00:%02X:%02X", int(id)>>8, int(id)&0xff)
}

func (c *cluster) create(node string, id model.VMID, name, network, more string) {
	text := fmt.Sprintf("name: %s\nnet0: virtio=%s,bridge=%s\n%s", name, macOf(id), network, more)
	c.write(map[string][]byte{model.VM.ConfigKey(node, id): []byte(text), model.VMIDPrefix + id.String(): []byte(node)})
}

func (c *cluster) destroy(node string, id model.VMID) {
	c.write(map[string][]byte{model.VM.ConfigKey(node, id): nil, model.VMIDPrefix + id.String(): nil})
}

func (c *cluster) move(id model.VMID, from, to string) {
	kv := testutil.Value(state.Read(c.t.Context(), c.store, model.VM.ConfigKey(from, id)))(c.t)
	c.write(map[string][]byte{kv.Key: nil, model.VM.ConfigKey(to, id): kv.Value})
}

// start returns the guest's first address.
func (c *cluster) start(node string, id model.VMID) netip.Addr {
	c.t.Helper()
	testutil.Must(c.t, c.nodes[node].Ready(c.t.Context(), id))
	c.sync()
	leases := c.nodes[node].AddressesOf(id)
	if len(leases) == 0 {
		c.t.Fatalf("guest %s has no address", id)
	}
	return leases[0].Address
}
