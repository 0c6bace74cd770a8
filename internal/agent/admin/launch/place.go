package launch

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/sdn"
)

// reservationTime covers a slow download. A launch that takes longer fails if another guest has taken its ID.
const reservationTime = time.Hour

// Place implements api.Launcher. Guests that are being launched count on their nodes.
func (s *Service) Place(needs api.NewGuestNeeds) (string, error) {
	set, err := s.Storages.Cached()
	if err != nil {
		return "", err
	}
	cluster := s.Assessment().Cluster()
	for id, r := range state.ReservationsIn(s.Cache.Snapshot(), time.Now()) {
		if !slices.ContainsFunc(cluster.Guests, func(g place.Guest) bool { return g.VMID == id }) {
			cluster.Guests = append(cluster.Guests,
				place.Guest{VMID: id, Node: r.Node, MemoryMiB: r.MemoryMiB, CPUs: 1, Starting: true})
		}
	}
	r := place.Request{
		SID: "the new guest", MemoryMiB: needs.MemoryMiB, CPUs: float64(needs.Cores), Exclude: map[string]string{},
	}
	maps.Copy(r.Exclude, needs.Exclude)
	if needs.Network != "" {
		r.Networks, r.Planned = []string{needs.Network}, true
	}
	if s.Storages.Shared(needs.Storage) { // the placement also knows which nodes have lost access to the storage
		r.Storages = append(r.Storages, needs.Storage)
	}
	applied := sdn.Applied{Networks: s.Networks()}
	network, exists := applied.Network(needs.Network)
	isVNet := exists
	for i, n := range cluster.Nodes {
		// The assessment has only the faults of networks that other guests use.
		cluster.Nodes[i].NetworkFaults = state.NetworkFaults(s.Cache.Snapshot(), n.Name, r.Networks)
		exists = exists || !cluster.Nodes[i].NetworkFaults[needs.Network].Missing
		if !slices.ContainsFunc(set.All, func(st pveconf.Storage) bool {
			return st.ID == needs.Storage && !st.Disable && st.OnNode(n.Name)
		}) {
			r.Exclude[n.Name] = "it has no storage " + needs.Storage
		}
		if s.lacksCPU(n.Name, needs.CPU) {
			r.Exclude[n.Name] = "the image needs an " + needs.CPU + " CPU"
		}
		if isVNet && !network.On(n.Name) {
			r.Exclude[n.Name] = "it has no network " + needs.Network
		}
	}
	if !exists && needs.Network != "" {
		return "", model.Invalidf("network", "no node has a network or bridge %q; see 'sauh net list', or omit it "+
			"for the default one", needs.Network)
	}
	node, verdicts := place.NewPlanner(cluster).Choose(r)
	if node == "" {
		return "", model.Errorf(model.ErrUnavailable, "cannot place the guest: %s", place.Explain(verdicts))
	}
	return node, nil
}

// ReserveID implements api.Launcher.
func (s *Service) ReserveID(ctx context.Context, memoryMiB int64) (model.VMID, func(), error) {
	for ctx.Err() == nil {
		id, err := s.NextID(ctx)
		if err != nil {
			return 0, nil, err
		}
		release, err := s.reserve(ctx, id, memoryMiB)
		s.Tasks.AwaitCache(ctx) // so that NextID sees this reservation, or the concurrent one that won
		if !errors.Is(err, store.ErrConflict) {
			return id, release, state.WriteError("reserve a guest ID", err)
		}
	}
	return 0, nil, ctx.Err()
}

// reserve returns store.ErrConflict if the ID is reserved.
func (s *Service) reserve(ctx context.Context, id model.VMID, memoryMiB int64) (release func(), err error) {
	kv, err := state.Read(ctx, s.Store, state.ReservationPrefix+id.String())
	if err != nil {
		return nil, err
	}
	var old state.Reservation
	if json.Unmarshal(kv.Value, &old) == nil && time.Now().Unix() < old.Until {
		return nil, store.ErrConflict
	}
	r := state.Reservation{Node: s.Node, MemoryMiB: memoryMiB, Until: time.Now().Add(reservationTime).Unix()}
	revision, err := s.compareAndSwap(ctx, kv.ModRevision, store.Put(kv.Key, state.MustJSON(r)))
	if err != nil {
		return nil, err
	}
	return func() {
		if _, err := s.compareAndSwap(context.WithoutCancel(ctx), revision, store.Delete(kv.Key)); err != nil {
			s.Log.Warn("cannot release a reserved guest ID; it expires within an hour", "vmid", id, "err", err)
		}
		s.Tasks.AwaitCache(ctx)
	}, nil
}

// compareAndSwap applies op if its key is still at revision, and returns the new revision.
func (s *Service) compareAndSwap(ctx context.Context, revision int64, op store.Op) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, state.QuorumTimeout)
	defer cancel()
	return s.Store.Txn(ctx, store.Txn{If: []store.Cond{{Key: op.Key, Revision: revision}}, Then: []store.Op{op}})
}
