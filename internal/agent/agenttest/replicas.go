package agenttest

import (
	"context"
	"io"
	"maps"
	"slices"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/ha/hacontrol"
	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// ReplicaStorage is a fake storage that holds only the names of volumes and their snapshots.
type ReplicaStorage struct {
	snapsync.Storage
	Volumes map[string]storage.Lineage
	Broken  error
}

func (k *ReplicaStorage) Lineage(_ context.Context, v string) (storage.Lineage, error) {
	l, ok := k.Volumes[v]
	if !ok {
		return l, model.Errorf(storage.ErrNotFound, "no %s", v)
	}
	return l, nil
}

func (k *ReplicaStorage) Promote(_ context.Context, v string) error {
	k.Volumes[v] = storage.Lineage{Marks: k.Volumes[v].Marks}
	return k.Broken
}

func (k *ReplicaStorage) Demote(_ context.Context, v, _ string) error {
	k.Volumes[v] = storage.Lineage{Replica: true, Marks: k.Volumes[v].Marks}
	return nil
}

func (k *ReplicaStorage) Rename(_ context.Context, v, to string) error {
	k.Volumes[to] = k.Volumes[v]
	delete(k.Volumes, v)
	return nil
}

func (k *ReplicaStorage) Snapshot(_ context.Context, v, name string) error {
	k.Volumes[v] = storage.Lineage{
		Marks: append(slices.Clone(k.Volumes[v].Marks), storage.Mark{Snapshot: name, ID: name}),
	}
	return nil
}

func (k *ReplicaStorage) SendSince(_ context.Context, _, _, to string, w io.Writer) error {
	_, err := io.WriteString(w, to)
	return err
}

func (k *ReplicaStorage) ReceiveInto(_ context.Context, v string, r io.Reader) error {
	b, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	k.Volumes[v] = storage.Lineage{Replica: true, Marks: []storage.Mark{{Snapshot: string(b), ID: string(b)}}}
	return err
}

// LastSeen reports a fixed liveness state for all other nodes.
type LastSeen struct {
	Result       lease.Verdict
	Unresponsive time.Duration
	Back         bool
}

func (h *LastSeen) Online(string) bool { return h.Back }

func (h *LastSeen) Verdict(string) (lease.Verdict, time.Duration) { return h.Result, h.Unresponsive }

const DiskOf300 = "tank:vm-300-disk-0"

// NewFailoverNode returns a node with a replica of guest 300's disk, from 30 s before the guest's node n2 was last
// seen.
func NewFailoverNode(t *testing.T) (*Node, *LastSeen, *ReplicaStorage) {
	t.Helper()
	n := NewNode(t)
	now := time.Now().Unix()
	n.Put(state.StorageCfgKey,
		"zfspool: tank\n\tpool tank\n\tcontent images\n\ndir: own\n\tpath /srv/own\n\tnodes n2\n\tcontent images,iso\n")
	n.Put(model.NodePrefix+"n2", string(state.MustJSON(model.Node{Name: "n2", ID: 2, Votes: 1, MemoryMiB: 4096})))
	n.Put(model.GuestConfigKey("n2", 300),
		"ide2: own:iso/x.iso,media=cdrom\nmemory: 256\nlock: migrate\nunused0: tank:vm-300-disk-7\nvirtio0: "+DiskOf300+
			",size=1G\n")
	n.Put(state.ReplicationCfgKey, "local: 300-0\n\ttarget n1\n\tmax-loss 60\n")
	n.Put(model.ReplicationPrefix+"300-0", string(state.MustJSON(model.ReplicationState{
		Source: "n2", Target: "n1", Try: now, Sync: now - 30, BootID: "b", Clock: 100e6, Volumes: []string{DiskOf300},
	})))
	live := model.Live{BootID: "b", Epoch: 3, Seq: 130e6}
	rev := n.Put(model.LivePrefix+"n2", string(state.MustJSON(live)))
	h := &LastSeen{
		Result:       lease.Verdict{TakeoverAllowed: true, Reason: "silent for 1m0s", Live: live, Revision: rev},
		Unresponsive: time.Minute,
	}
	k := &ReplicaStorage{
		Volumes: map[string]storage.Lineage{
			DiskOf300: {Replica: true, Marks: []storage.Mark{{Snapshot: "rep_300-0_1000", ID: "a"}}},
		},
	}
	f := n.Member.Failovers
	f.Liveness, f.TakeoverDelay, f.VanishAfter = h, 0, 0
	f.Receiver.Storages = func() (map[string]snapsync.Storage, error) {
		return map[string]snapsync.Storage{"tank": k}, nil
	}
	f.Replicas.Keeper = f.Receiver
	return n, h, k
}

// Failover runs the task and returns its error.
func (n *Node) Failover(r api.FailoverRequest) error {
	n.T.Helper()
	upid, err := n.Member.Failovers.Failover(n.T.Context(), 300, r)
	if err != nil {
		return err
	}
	return n.Agent.Tasks.Wait(n.T.Context(), upid)
}

func (n *Node) ClusterRecords() hacontrol.ClusterRecords {
	n.T.Helper()
	c, err := hacontrol.ReadCluster(n.Member.Cache.Snapshot(), n.Member.Worker.Rules)
	testutil.Must(n.T, err)
	return c
}

func (k *ReplicaStorage) List(context.Context) (all []storage.Volume, err error) {
	for _, v := range slices.Sorted(maps.Keys(k.Volumes)) {
		all = append(all, storage.Volume{ID: v, VMID: 300})
	}
	return all, nil
}

func (k *ReplicaStorage) Delete(_ context.Context, v string) error { delete(k.Volumes, v); return nil }
