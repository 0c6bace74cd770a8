package state

import (
	"fmt"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// byVMID lists the JSON records under prefix by guest. An error names the records that cannot be read.
func byVMID[T, U any](s storecache.Snapshot, prefix string, f func(storecache.Record[T]) U) (map[model.VMID]U, error) {
	out := map[model.VMID]U{}
	all, err := storecache.List[T](s, prefix)
	for key, rec := range all {
		if id, perr := model.ParseVMID(key); perr == nil {
			out[id] = f(rec)
		}
	}
	return out, err
}

// IntentsIn returns the records of the migrations in progress (model.Intent).
func IntentsIn(s storecache.Snapshot) (map[model.VMID]ha.Intent, error) {
	return byVMID(s, model.IntentPrefix, func(r storecache.Record[model.Intent]) ha.Intent {
		return ha.Intent{Intent: r.Value, Revision: r.Revision}
	})
}

// ProtectedIn returns the protection record of each HA-managed guest. It names the node whose guard (self-fencing
// daemon) freezes the guest when that node's lease expires.
func ProtectedIn(s storecache.Snapshot) (map[model.VMID]ha.Protected, error) {
	return byVMID(s, model.ProtectedPrefix, func(r storecache.Record[model.Protected]) ha.Protected {
		return ha.Protected{Protected: r.Value, Revision: r.Revision}
	})
}

// StatusesIn returns the HA statuses. No decision depends on a status by itself, so an unreadable one counts as empty
// and is overwritten.
func StatusesIn(s storecache.Snapshot, resources map[model.VMID]ha.Resource) map[model.VMID]ha.StatusRecord {
	return bySID(s, model.HAStatusPrefix, resources, func(_ string, r storecache.Record[ha.Status]) ha.StatusRecord {
		return ha.StatusRecord{Status: r.Value, Revision: r.Revision}
	})
}

// CommandsIn returns the pending one-time HA commands of users. An unreadable one has no known kind, so it is rejected
// and deleted.
func CommandsIn(s storecache.Snapshot, resources map[model.VMID]ha.Resource) map[model.VMID]ha.CommandRecord {
	return bySID(s, model.HACommandPrefix, resources, func(
		kind string, r storecache.Record[ha.Command],
	) ha.CommandRecord {
		return ha.CommandRecord{Command: r.Value, Revision: r.Revision, ResourceKind: kind}
	})
}

// bySID lists the JSON records under prefix, which are keyed by HA resource ID such as vm:100, by guest. It skips those
// left by an earlier guest with the same VMID but the other kind.
func bySID[T, U any](
	s storecache.Snapshot, prefix string, resources map[model.VMID]ha.Resource, f func(
		kind string, r storecache.Record[T],
	) U,
) map[model.VMID]U {
	out := map[model.VMID]U{}
	for kv := range s.All(prefix) {
		sid := kv.Key[len(prefix):]
		id, err := pveconf.ParseSID(sid)
		kind := ha.KindOf(pveconf.SIDKind(sid))
		if r, managed := resources[id]; err != nil || managed && r.Kind != kind {
			continue
		}
		r, _ := storecache.Get[T](s, kv.Key) // unreadable records are logged
		out[id] = f(kind, r)
	}
	return out
}

// FailoverPending returns an error if a guest's volumes on node must not be used as replicas yet, because they are
// still the disks that the node had when it failed.
func FailoverPending(s storecache.Snapshot, id model.VMID, node string) error {
	rec, err := storecache.Get[model.Failover](s, model.FailoverKey(id, node))
	if err != nil || rec.Revision == 0 || rec.Value.Settled {
		return err
	}
	return fmt.Errorf("node %s failed while it owned guest %s: %w",
		node, id, model.Errorf(model.ErrBusy, "its old disks must be set aside first"))
}
