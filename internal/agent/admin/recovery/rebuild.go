package recovery

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/backup/backupjobs"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/generation"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/replica"
)

// nextGeneration returns the generation, the identity of the rebuilt cluster, that the attempt starts at the time now.
// Its epochs (the nodes' fencing counters) begin above all earlier ones.
func (a *Attempt) nextGeneration(now time.Time) generation.Generation {
	newest, epoch := a.generation, uint64(max(a.Dump.Revision, 0))
	if a.newestOnStorage.After(newest) {
		newest = a.newestOnStorage
	}
	liveRecords, _ := storecache.List[model.Live](a.snap, model.LivePrefix) // Attempt.records drops the unreadable ones
	for _, live := range liveRecords {
		epoch = max(epoch, live.Value.Epoch)
	}
	g := generation.Next(a.Self.Name, now.Unix(), newest, epoch)
	g.Started = now.Unix()
	g.Survivors = slices.DeleteFunc(slices.Clone(a.Survivors), func(name string) bool {
		return !a.hasAllChangesOf(name)
	})
	return g
}

// records returns the contents of the new store, in the order in which the keys were created. The other nodes stay in
// the cluster as lost nodes, with their guests, so that HA, failover, removal and a later join treat them as usual.
func (a *Attempt) records(g generation.Generation) []store.KV {
	var kvs []store.KV
	for _, kv := range a.Dump.KVs {
		if perStore(kv.Key) || a.Restore && transient(kv.Key) || hasPrefix(kv.Key, model.NodePrefix) ||
			kv.Key == generation.Key {
			continue
		}
		if node, ok := strings.CutPrefix(kv.Key, model.LivePrefix); ok {
			var live model.Live
			if json.Unmarshal(kv.Value, &live) != nil || node != a.Self.Name && a.guestsMustWaitFor(node) {
				continue
			}
			if node != a.Self.Name {
				live = lease.Fence(live, a.Self.Name)
				// an empty Covers makes the fence apply to all guests of the node
				live.Epoch, live.Covers = g.FirstEpoch(), ""
				kv.Value = state.MustJSON(live)
			}
		}
		if node, id, ok := state.GuestAt(a.snap, kv.Key); ok {
			kv.Value, _ = a.withoutReplay(state.GuestOf(a.snap, kv.Key, kv.Value, node, id))
		}
		// A synchronous replica counts as stale, because the lost nodes may have marked it so after the dump was taken.
		var r replica.Record
		if hasPrefix(kv.Key, model.ReplicationPrefix) && json.Unmarshal(kv.Value, &r) == nil &&
			r.Synchronous.Status != "" {
			r = replica.Stale(r, r.Source, r.Target, g.Started)
			r.Synchronous.Former, r.Synchronous.Partial = false, true // a resync may have begun, too
			kv.Value = state.MustJSON(r)
		}
		// replace the keys that sign login tickets, because nodes that were removed since the backup know them
		if a.Restore && kv.Key == state.TicketKeysKey {
			kv.Value = state.NewTicketKeys(time.Now())
		}
		if kv.Key == backupjobs.JobsKey {
			kv.Value, _ = a.pausedJobs()
		}
		kvs = append(kvs, kv)
	}
	slices.SortStableFunc(kvs, func(x, y store.KV) int { return cmp.Compare(x.CreateRevision, y.CreateRevision) })
	for _, n := range a.otherNodes() {
		kvs = append(kvs, store.KV{Key: model.NodePrefix + n.Name, Value: state.MustJSON(n.AsLost())})
	}
	return append(kvs,
		store.KV{Key: model.NodePrefix + a.Self.Name, Value: state.MustJSON(a.selfRecord())},
		store.KV{Key: generation.Key, Value: state.MustJSON(g)})
}

// withoutReplay returns a guest's configuration for the new store. A node that finds an unfinished rollback repeats it,
// and one that finds an unfinished clone deletes it. Unless Source is known to be current for the guest, the operation
// may have completed since, and the disks may hold newer data. withoutReplay then edits the configuration so that
// neither happens, and returns a warning for the administrator.
func (a *Attempt) withoutReplay(g state.Guest) (file []byte, warning string) {
	lock, current := g.Config.Lock(), !a.Restore && !a.Damaged && g.Node == a.Self.Name
	if !current && lock == pveconf.LockBackup { // no node has a record of that backup, so none would remove the lock
		conf := g.Config.Clone()
		conf.Delete("lock")
		return conf.Bytes(), ""
	}
	if current || lock != disks.LockRollback && lock != disks.LockClone || !disks.NeedsReconcile(g.Config, false) {
		return g.Raw, ""
	}
	conf := g.Config.Clone()
	if lock == disks.LockClone {
		conf.Delete("snapstate")
		return conf.Bytes(), fmt.Sprintf("guest %s was being cloned at the time of this configuration, "+
			"and stays locked; if the clone was completed, run `%s unlock %[1]s`", g.ID, g.Kind().Command())
	}
	conf.Delete("lock")
	return conf.Bytes(), fmt.Sprintf("guest %s was being rolled back to snapshot %s at the time of this "+
		"configuration; its disks are left as they are, so repeat the rollback if it was not completed", g.ID,
		conf.Parent())
}

// selfRecord returns this node's record for the new store, in which it is the only voter.
func (a *Attempt) selfRecord() model.Node {
	n := a.Self
	n.Votes, n.MemberID, n.Lost, n.Leaving, n.Joining = 1, "", false, false, false
	if old, ok := a.Node(n.Name); ok {
		n.ID, n.Rack, n.Site, n.Witness = old.ID, old.Rack, old.Site, old.Witness
		return n
	}
	for _, other := range a.Nodes {
		n.ID = max(n.ID, other.ID+1)
	}
	return n
}
