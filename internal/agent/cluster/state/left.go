package state

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// EmptyDrive is the value of a CD drive without an image.
const EmptyDrive = "none,media=cdrom"

// EssentialDisks are the disks without which a guest cannot run: [RequiredDisks] without the CD images, unless
// the guest has no other drive to boot from.
func EssentialDisks(disks []pveconf.Disk, all []pveconf.Storage) []pveconf.Disk {
	disks = RequiredDisks(disks, all)
	if !slices.ContainsFunc(disks, func(d pveconf.Disk) bool {
		return !d.CDROM && d.Key != "efidisk0" && d.Key != "tpmstate0"
	}) {
		return disks
	}
	return slices.DeleteFunc(disks, IsCD)
}

// IsCD reports whether a drive is a CD drive that can be empty, which a cloud-init drive cannot.
func IsCD(d pveconf.Disk) bool { return d.CDROM && !d.CloudInit() }

// RecordLeft adds to txn a record of the configuration lines that a guest leaves behind when it is recovered from node,
// because their volumes exist only there. Disks from an earlier record stay in it, as unused volumes if their key is
// taken.
func RecordLeft(
	ctx context.Context, st store.Store, txn *store.Txn, id model.VMID, node string, lines map[string]string,
) error {
	if len(lines) == 0 {
		return nil
	}
	key := model.LeftBehindKey(id, node)
	record, err := Read(ctx, st, key)
	if err != nil {
		return err
	}
	var earlier map[string]string
	_ = json.Unmarshal(record.Value, &earlier) // a damaged record must not block a recovery
	next := maps.Clone(lines)
	for _, name := range slices.Sorted(maps.Keys(earlier)) {
		line := earlier[name]
		if next[name] == line || next[name] != "" && strings.Contains(line, "media=cdrom") {
			continue
		}
		for n := 0; next[name] != ""; n++ {
			name, line = "unused"+strconv.Itoa(n), LeftVolume(line)
		}
		next[name] = line
	}
	txn.If = append(txn.If, store.Cond{Key: key, Revision: record.ModRevision})
	txn.Then = append(txn.Then, store.Put(key, MustJSON(next)))
	return nil
}

// LeftVolume returns the volume in the value of a disk, a mount point or an unused volume that a recovered guest has
// left on its failed node.
func LeftVolume(value string) string {
	for option := range strings.SplitSeq(value, ",") {
		name, volume, named := strings.Cut(option, "=")
		if !named {
			return option
		}
		if name == "file" || name == "volume" {
			return volume
		}
	}
	return ""
}

// LeftBy returns the configuration lines that a guest has left behind in recoveries, by node and key; see [RecordLeft].
func LeftBy(s storecache.Snapshot, id model.VMID) map[string]map[string]string {
	records, _ := storecache.List[map[string]string](s, model.LeftBehindKey(id, "")) // damaged ones are logged
	out := map[string]map[string]string{}
	for node, r := range records {
		out[node] = r.Value
	}
	return out
}
