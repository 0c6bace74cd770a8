// Package guestnet configures a node according to the applied guest networks (SDN), and keeps their IP address leases
// and port forwards in the store. It does not edit the networks' configuration. In this package, a lease is always an
// address lease, and a NIC's binding is the anti-spoofing filter that limits it to its own MAC and IP addresses.
//
// Invariant: before a NIC is connected, its address is in the store, its node serves that address by DHCP, and its
// binding is installed. Start with [Service.Ready] and [Service.Run].
package guestnet

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/floating"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/host/vnet"
)

const (
	// repairInterval is how soon a crashed DHCP server or a deleted interface comes back.
	repairInterval = 5 * time.Second
	// setTimeout bounds the programs that a change runs. Guests that start meanwhile wait for them.
	setTimeout = 20 * time.Second
)

// Deps are the dependencies of [Service].
type Deps struct {
	Node  string
	Log   *slog.Logger
	Store store.Store
	Cache *storecache.Cache
	// BoundDir has a file for each guest whose NICs were prepared by a release with bindings (anti-spoofing filters).
	// It must be empty after a boot. If it is "", all running guests get bindings.
	BoundDir string
	// Running reports whether a guest has a process on this node.
	Running func(model.VMID) bool
	// Set is vnet.Host.Set. It is not called concurrently.
	Set func(context.Context, vnet.Spec) map[string]error
	// BridgeOf returns the bridge that an interface of this node is a port of, or "".
	BridgeOf func(port string) string
	// PublishBridges returns when the store lists the node's current bridges.
	PublishBridges func(context.Context) error
	// Resolve returns the addresses of a host name.
	Resolve func(ctx context.Context, host string) ([]netip.Addr, error)
}

// Service is safe for concurrent use.
type Service struct {
	Deps

	mu       sync.Mutex
	guests   state.GuestIndex[guest] // guarded by mu
	indexed  int64                   // the revision of the networks for which guests is valid; guarded by mu
	resolved map[string][]netip.Addr // by host name; guarded by mu

	connecting sync.Map // the set of nicRefs for which Connect is running

	applyMu sync.Mutex
	spec    vnet.Spec  // the last argument of Set; guarded by applyMu
	setAt   time.Time  // guarded by applyMu
	status  sdn.Status // the result of the last Set; guarded by applyMu
	bindErr error      // why the bindings of spec are not in force; guarded by applyMu
}

// New returns a new [Service]. It starts nothing.
func New(d Deps) *Service { return &Service{Deps: d, indexed: -1, resolved: map[string][]netip.Addr{}} }

// Applied returns the networks in force, that is, the SDN configuration as of its last apply. The caller must not
// change them.
func (s *Service) Applied() (sdn.Applied, error) {
	r, err := storecache.Get[sdn.Applied](s.Cache.Snapshot(), sdn.AppliedKey)
	return r.Value, err
}

// Network returns a network in force, or the zero value for another bridge.
func (s *Service) Network(name string) sdn.Network {
	applied, _ := s.Applied() // the store cache logs an unreadable record
	n, _ := applied.Network(name)
	return n
}

// Resolver is [sdn.Applied.Resolver] for the networks in force.
func (s *Service) Resolver(conf *pveconf.Guest) (server netip.Addr, domain string, ok bool) {
	applied, _ := s.Applied() // the store cache logs an unreadable record
	return applied.Resolver(conf)
}

// Run keeps the node's networks current until ctx is done. They keep working afterwards.
func (s *Service) Run(ctx context.Context) {
	changed, stop := s.Cache.SubscribeFunc(isInput)
	defer stop()
	var wg sync.WaitGroup
	defer wg.Wait()
	resolved := make(chan struct{}, 1)
	wg.Go(func() { s.resolveServers(ctx, resolved) })
	logged := ""
	for ctx.Err() == nil {
		s.Apply(ctx) // before the store writes, which may block without quorum
		err := s.reconcileLeases(ctx)
		err = errors.Join(err, s.publish(ctx, s.Apply(ctx)))
		if err == nil {
			logged = ""
		} else if ctx.Err() == nil && err.Error() != logged {
			logged = err.Error()
			s.Log.Warn("cannot update the addresses or the status of guest networks", "err", err)
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-resolved:
		case <-time.After(repairInterval):
		}
	}
}

func isInput(s storecache.Snapshot, key string) bool {
	if _, used := s.Get(sdn.AppliedKey); !used {
		return key == sdn.AppliedKey
	}
	_, _, isGuest := model.ParseGuestConfigKey(key)
	return isGuest || key == sdn.AppliedKey || key == floating.ConfigKey ||
		storecache.Prefixes(sdn.LeasePrefix, sdn.ForwardPrefix, model.NodePrefix, model.VMIDPrefix,
			model.IntentPrefix)(s, key) ||
		affectsServers(s, key)
}

// Ready returns when the guest's NICs have their addresses, and this node serves them and binds the NICs to them. It
// fails if a NIC cannot be bound or cannot have an address, which [Service.CheckEdit] prevents.
func (s *Service) Ready(ctx context.Context, id model.VMID) error {
	if err := s.markBound(id); err != nil { // even without a NIC in a guest network, because its bridge may become one
		return err
	}
	v := s.view()
	if len(v.guests[id].nics) == 0 {
		return nil
	}
	if err := s.leaseFor(ctx, id); err != nil {
		return err
	}
	return s.bind(ctx, id)
}

// Apply configures the node's networks from the store cache, and returns the resulting status. It needs no quorum.
func (s *Service) Apply(ctx context.Context) sdn.Status {
	s.applyMu.Lock()
	defer s.applyMu.Unlock()
	v := s.view()
	if v.err != nil { // keep the existing networks
		return s.status
	}
	spec := s.specOf(v)
	s.status.Revision = v.revision
	if reflect.DeepEqual(spec, s.spec) && time.Since(s.setAt) < repairInterval && len(s.status.Problems) == 0 {
		return s.status
	}
	// The caller's cancellation must not count as a problem of the network.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), setTimeout)
	defer cancel()
	problems := map[string]string{}
	s.bindErr = nil
	for name, err := range s.Set(ctx, spec) {
		if errors.Is(err, vnet.ErrNotBound) {
			s.bindErr = err
		}
		if problems[name] = err.Error(); problems[name] != s.status.Problems[name] {
			s.Log.Warn("guest network does not work on this node", "network", name, "err", err)
		}
	}
	s.spec, s.setAt, s.status.Problems = spec, time.Now(), problems
	return s.status
}

func (s *Service) publish(ctx context.Context, status sdn.Status) error {
	key := sdn.StatusPrefix + s.Node
	old, err := storecache.Get[sdn.Status](s.Cache.Snapshot(), key)
	if status.Revision == 0 || err == nil && old.Value.Revision == status.Revision &&
		maps.Equal(old.Value.Problems, status.Problems) {
		return nil
	}
	// A request that has waited for the status may place a guest at once, and placement reads the list of bridges.
	if err := s.PublishBridges(ctx); err != nil {
		return err
	}
	return state.EditRecord(ctx, s.Store, "write the status", key, func([]byte) ([]byte, error) {
		return state.MustJSON(status), nil
	})
}

// conflictTries bounds the attempts of a transaction that conflicts with those of other nodes. In each round, one node
// succeeds.
const conflictTries = 100

// change commits the changes that plan derives from the current view, retries after a conflict, and waits until the
// store cache has the result.
func (s *Service) change(ctx context.Context, what string, plan func(view, *changes) error) error {
	for range conflictTries {
		v := s.view()
		if v.err != nil {
			return v.err
		}
		c := changes{snap: v.Snapshot}
		if err := plan(v, &c); err != nil || len(c.Then) == 0 {
			return err
		}
		revision, err := s.Store.Txn(ctx, c.Txn)
		if err == nil {
			return s.Cache.Await(ctx, revision)
		} else if !errors.Is(err, store.ErrConflict) {
			return state.WriteError(what, err)
		}
		if err := s.catchUp(ctx); err != nil {
			return err
		}
	}
	return state.WriteError(what, store.ErrConflict)
}

// changeForUser is [Service.change] after the store cache has caught up, because the user may just have changed
// something through another node.
func (s *Service) changeForUser(ctx context.Context, what string, plan func(view, *changes) error) error {
	if err := s.catchUp(ctx); err != nil {
		return err
	}
	return s.change(ctx, what, plan)
}

func (s *Service) catchUp(ctx context.Context) error {
	return state.AwaitCached(ctx, s.Store, s.Cache, sdn.AppliedKey)
}

// changes builds a transaction that succeeds only if its keys are unchanged since a snapshot.
type changes struct {
	store.Txn

	snap storecache.Snapshot
}

func (c *changes) compare(keys ...string) {
	for _, key := range keys {
		kv, _ := c.snap.Get(key)
		if cond := (store.Cond{Key: key, Revision: kv.ModRevision}); !slices.Contains(c.If, cond) {
			c.If = append(c.If, cond)
		}
	}
}

func (c *changes) do(op store.Op) {
	for i := range c.Then {
		if c.Then[i].Key == op.Key {
			c.Then[i] = op
			return
		}
	}
	c.compare(op.Key)
	c.Then = append(c.Then, op)
}

func (c *changes) put(key string, value any) { c.do(store.Put(key, state.MustJSON(value))) }

func (c *changes) delete(key string) { c.do(store.Delete(key)) }

// exists reports whether a key is in the store after the changes.
func (c *changes) exists(key string) bool {
	for _, op := range c.Then {
		if op.Key == key {
			return !op.Delete
		}
	}
	_, ok := c.snap.Get(key)
	return ok
}
