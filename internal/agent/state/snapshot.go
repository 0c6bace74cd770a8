package state

import (
	"fmt"
	"strings"

	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
)

// byVMID lists the JSON records under prefix by guest. An error names the records that cannot be read.
func byVMID[T, U any](s mirror.Snapshot, prefix string, f func(mirror.Record[T]) U) (map[model.VMID]U, error) {
	out := map[model.VMID]U{}
	all, err := mirror.List[T](s, prefix)
	for key, rec := range all {
		if id, perr := model.ParseVMID(key); perr == nil {
			out[id] = f(rec)
		}
	}
	return out, err
}

// IntentsIn returns the migrations in progress.
func IntentsIn(s mirror.Snapshot) (map[model.VMID]ha.Intent, error) {
	return byVMID(s, model.IntentPrefix, func(r mirror.Record[model.Intent]) ha.Intent {
		return ha.Intent{Intent: r.Value, Revision: r.Revision}
	})
}

// ProtectedIn returns, for each guest, the node that has acknowledged its protection.
func ProtectedIn(s mirror.Snapshot) (map[model.VMID]ha.Protected, error) {
	return byVMID(s, model.ProtectedPrefix, func(r mirror.Record[model.Protected]) ha.Protected {
		return ha.Protected{Protected: r.Value, Revision: r.Revision}
	})
}

// StatusesIn lists what HA last said. Nothing is decided by it alone, so one that cannot be read is an empty one: it is written over.
func StatusesIn(s mirror.Snapshot) map[model.VMID]ha.StatusRecord {
	out := map[model.VMID]ha.StatusRecord{}
	prefix := model.HAStatusPrefix + "vm:"
	for kv := range s.All(prefix) {
		r, _ := mirror.Get[ha.Status](s, kv.Key) // what cannot be read is in the log
		if id, err := model.ParseVMID(strings.TrimPrefix(kv.Key, prefix)); err == nil {
			out[id] = ha.StatusRecord{Status: r.Value, Revision: r.Revision}
		}
	}
	return out
}

// CommandsIn lists what persons want done once. One that cannot be read is one of no known kind, which is refused and deleted.
func CommandsIn(s mirror.Snapshot) map[model.VMID]ha.CommandRecord {
	out := map[model.VMID]ha.CommandRecord{}
	prefix := model.HACommandPrefix + "vm:"
	for kv := range s.All(prefix) {
		r, _ := mirror.Get[ha.Command](s, kv.Key)
		if id, err := model.ParseVMID(strings.TrimPrefix(kv.Key, prefix)); err == nil {
			out[id] = ha.CommandRecord{Command: r.Value, Revision: r.Revision}
		}
	}
	return out
}

// FailoverPending says why nobody may change the copies of a guest here: there are none yet, but what this node had when it was lost.
func FailoverPending(s mirror.Snapshot, id model.VMID, node string) error {
	rec, err := mirror.Get[model.Failover](s, model.FailoverKey(id, node))
	if err != nil || rec.Revision == 0 || rec.Value.Settled {
		return err
	}
	return fmt.Errorf("node %s failed while it owned guest %s: %w", node, id, model.Errorf(model.ErrBusy, "its old disks must be set aside first"))
}
