package state

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// LeftLine is a configuration line that was removed from a guest during a recovery, because its volume exists only on
// the failed node; see [RecordLeft].
type LeftLine struct{ Node, Key, Value string }

// Volume is the line's volume, image or path.
func (l LeftLine) Volume() string { return LeftVolume(l.Value) }

// IsCD reports whether the line is a CD drive.
func (l LeftLine) IsCD() bool { return slices.Contains(strings.Split(l.Value, ","), "media=cdrom") }

// IsOn reports whether the line's volume name means the same volume on the given node. On other nodes, a local volume
// of the same name is a different one, but a CD image is the same.
func (l LeftLine) IsOn(node string, all []pveconf.Storage) bool {
	name, onStorage := VolumeStorage(l.Volume())
	shared := slices.ContainsFunc(all, func(s pveconf.Storage) bool { return s.ID == name && s.Shared })
	return node == l.Node || l.IsCD() || onStorage && shared
}

// AttachedIn reports whether a guest on node has the line's volume again, under any key or as a pending change.
func (l LeftLine) AttachedIn(conf *pveconf.Guest, node string, all []pveconf.Storage) bool {
	volume := l.Volume()
	memory, _ := conf.Get("vmstate")
	return l.IsOn(node, all) && (memory == volume ||
		slices.ContainsFunc(DisksWithPending(conf), func(d pveconf.Disk) bool { return d.Volume == volume }) ||
		slices.ContainsFunc(conf.Unused(), func(p pveconf.Prop) bool { return p.Value == volume }))
}

// LeftLines returns what a guest has left behind, by node and key.
func LeftLines(s storecache.Snapshot, id model.VMID) (out []LeftLine) {
	byNode := LeftBy(s, id)
	for _, node := range slices.Sorted(maps.Keys(byNode)) {
		for _, key := range slices.Sorted(maps.Keys(byNode[node])) {
			out = append(out, LeftLine{node, key, byNode[node][key]})
		}
	}
	return out
}

// LeftDiskNumber reports whether a guest has left a volume behind whose name ends in "disk-n". A new volume must not
// get that name on another node, where it would conflict with the replicas and be mistaken for the old one.
func LeftDiskNumber(s storecache.Snapshot, id model.VMID, n int) bool {
	return slices.ContainsFunc(LeftLines(s, id), func(l LeftLine) bool {
		return strings.Contains(storage.BaseName(l.Volume())+".", fmt.Sprintf("-%s-disk-%d.", id, n))
	})
}

// DropLeft adds to txn the removal of some lines from the records of what a guest has left behind.
func DropLeft(ctx context.Context, st store.Store, txn *store.Txn, id model.VMID, drop func(LeftLine) bool) error {
	prefix := model.LeftBehindKey(id, "")
	records, _, err := st.List(ctx, prefix, store.Linearizable)
	for _, kv := range records {
		var lines map[string]string
		_ = json.Unmarshal(kv.Value, &lines) // a damaged record has none, and is deleted
		before, node := len(lines), strings.TrimPrefix(kv.Key, prefix)
		maps.DeleteFunc(lines, func(key, value string) bool { return drop(LeftLine{node, key, value}) })
		switch len(lines) {
		case 0:
			txn.Then = append(txn.Then, store.Delete(kv.Key))
		case before:
			continue
		default:
			txn.Then = append(txn.Then, store.Put(kv.Key, MustJSON(lines)))
		}
		txn.If = append(txn.If, store.Cond{Key: kv.Key, Revision: kv.ModRevision})
	}
	return err
}

// ForgetLeft is [DropLeft] in a transaction of its own.
func ForgetLeft(ctx context.Context, st store.Store, id model.VMID, lines []LeftLine) error {
	var txn store.Txn
	err := DropLeft(ctx, st, &txn, id, func(l LeftLine) bool { return slices.Contains(lines, l) })
	if err == nil && len(txn.Then) > 0 {
		_, err = st.Txn(ctx, txn)
	}
	return WriteError("update what guest "+id.String()+" has left behind", err)
}
