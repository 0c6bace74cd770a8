package replicasetup

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
	"sauh.dev/sauh/internal/core/pveconf"
)

// queryTimeout keeps a hung storage on one node from holding up the choice of another.
const queryTimeout = 10 * time.Second

// Needs describes what a node must provide to be the target of a guest's replication.
type Needs struct {
	VMID      model.VMID
	Kind      model.GuestKind
	MemoryMiB int64
	// Local has the size of the replicated disks in bytes, by storage.
	Local map[string]int64
	// Shared are the guest's other storages.
	Shared   []string
	Networks []string
}

func (s *Service) needs(id model.VMID, conf *pveconf.Guest) Needs {
	n := Needs{
		VMID: id, Kind: conf.Kind(), MemoryMiB: conf.MemoryMiB(), Local: map[string]int64{},
		Networks: state.NetworksOf(s.Cache.Snapshot(), conf),
	}
	for _, d := range conf.Disks() {
		switch name, onStorage := state.VolumeStorage(d.Volume); {
		case !onStorage || d.CDROM || d.CloudInit():
		case s.Storages.Shared(name):
			n.Shared = append(n.Shared, name)
		case !d.NoReplicate && !d.Shared:
			n.Local[name] += d.Size
		}
	}
	return n
}

// target returns the target node that the request names, or chooses one. If disks are to be moved, a named node must
// have the destination storage too.
func (s *Service) target(ctx context.Context, r api.ReplicationSetup, conf *pveconf.Guest) (string, error) {
	node := r.Values["target"]
	if node == "" {
		return s.ChooseTarget(ctx, s.needs(r.VMID, conf))
	}
	if _, err := (state.Roster{Cache: s.Cache}).Host(node); err != nil {
		return "", model.Invalidf("target", "%v", err)
	}
	if r.MoveTo != "" && node != s.Node {
		if _, err := s.FreeSpace(ctx, node, r.MoveTo); err != nil {
			return "", model.Invalidf("target", "node %s cannot hold the replicas: %v", node, err)
		}
	}
	return node, nil
}

// ChooseTarget returns the node for the replicas of a guest of this node. It prefers nodes that have the space for all
// disks, and memory for all guests that they would take over from this node. Its error has the reason for each node.
func (s *Service) ChooseTarget(ctx context.Context, n Needs) (string, error) {
	jobs, err := s.Jobs.Jobs()
	if err != nil {
		return "", state.InFile(state.ReplicationCfgKey, err)
	}
	cluster := s.Assessment().Cluster()
	unsuitable, lackingSpace := s.checkStorages(ctx, cluster.Nodes, n.Local)
	unsuitable[s.Node] = "it is the guest's node"
	for _, job := range jobs {
		if job.Guest == n.VMID {
			unsuitable[job.Target] = "it is the target of job " + job.ID
		}
		i := slices.IndexFunc(cluster.Guests, func(g place.Guest) bool {
			return g.VMID == job.Guest && g.Node == s.Node
		})
		if i >= 0 && job.Guest != n.VMID { // place the guest where it would run after a failure of this node
			cluster.Guests[i].Node, cluster.Guests[i].Starting = job.Target, true
		}
	}
	for i, node := range cluster.Nodes {
		cluster.Nodes[i].NetworkFaults = state.NetworkFaults(s.Cache.Snapshot(), node.Name, n.Networks)
	}
	r := place.Request{
		VMID: n.VMID, SID: n.Kind.SID(n.VMID), MemoryMiB: n.MemoryMiB, CPUs: 1, Storages: slices.Clone(n.Shared),
		Networks: n.Networks, Exclude: lackingSpace,
	}
	maps.Copy(r.Exclude, unsuitable)
	node, verdicts := place.NewPlanner(cluster).Choose(r)
	// retry without the space and memory checks: disks may be thin, and other guests may be stopped at a failover
	if node == "" {
		r.Exclude, r.MemoryMiB = unsuitable, 0
		node, verdicts = place.NewPlanner(cluster).Choose(r)
	}
	if node == "" {
		return "", model.Errorf(model.ErrUnavailable, "no node can hold a replica of the guest's local disks: %s; "+
			"provide the storage on a second node, or use a shared storage", place.Explain(verdicts))
	}
	return node, nil
}

// checkStorages returns, with the reasons, the other online nodes that lack one of the storages, and those that lack
// the space.
func (s *Service) checkStorages(
	ctx context.Context, nodes []place.Node, sizes map[string]int64,
) (unsuitable, lackingSpace map[string]string) {
	unsuitable, lackingSpace = map[string]string{}, map[string]string{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, node := range nodes {
		if node.Name == s.Node || node.State != place.Online {
			continue
		}
		for name, size := range sizes {
			wg.Go(func() {
				free, err := s.FreeSpace(ctx, node.Name, name)
				mu.Lock()
				defer mu.Unlock()
				if err != nil {
					unsuitable[node.Name] = err.Error()
				} else if free < size {
					lackingSpace[node.Name] = "storage " + name + " lacks the space"
				}
			})
		}
	}
	wg.Wait()
	return unsuitable, lackingSpace
}

func (s *Service) queryFreeSpace(ctx context.Context, node, name string) (int64, error) {
	set, err := s.Storages.Cached()
	if err != nil {
		return 0, err
	}
	if !slices.ContainsFunc(set.All, func(st pveconf.Storage) bool { return st.ID == name && st.OnNode(node) }) {
		return 0, fmt.Errorf("it has no storage %s", name)
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	status, err := s.Peers.Get[struct{ Active, Avail int64 }](ctx, node, "storage/"+name+"/status")
	if err == nil && status.Active == 0 {
		err = fmt.Errorf("storage %s is not available there", name)
	}
	return status.Avail, err
}
