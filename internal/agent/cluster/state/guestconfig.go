package state

import (
	"context"
	"fmt"
	"slices"
	"sort"
	"strings"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// Guest is a guest's configuration file in the store cache.
type Guest struct {
	ID     model.VMID
	Node   string
	Config *pveconf.Guest // shared and read-only; empty if the file cannot be parsed
	Err    error          // the parse error
	Raw    []byte
	// Revision is the file's revision, for compare-and-swap.
	Revision int64
}

// Kind returns the guest's kind, even if its configuration cannot be parsed.
func (g Guest) Kind() model.GuestKind {
	if g.Config == nil {
		return model.VM
	}
	return g.Config.Kind()
}

// Key returns the store key of the guest's file.
func (g Guest) Key() string { return g.Kind().ConfigKey(g.Node, g.ID) }

// SID returns the name that the guest has as an HA resource.
func (g Guest) SID() string { return g.Kind().SID(g.ID) }

// KindIn returns the kind of a guest of any node, and model.VM for an ID that no node owns.
func KindIn(s storecache.Snapshot, id model.VMID) model.GuestKind {
	g, _ := OwnerIn(s, id)
	return g.Kind()
}

// Kind is [KindIn] for the current configuration.
func (f Guests) Kind(id model.VMID) model.GuestKind { return KindIn(f.Cache.Snapshot(), id) }

// Guests reads guest configurations from the store cache.
type Guests struct {
	Node  string // this node
	Cache *storecache.Cache
}

// List returns all guests, sorted by ID. A guest whose configuration cannot be parsed still has its owner set.
func (f Guests) List() []Guest { return GuestsIn(f.Cache.Snapshot()) }

// Local is List for this node's guests.
func (f Guests) Local() []Guest { return GuestsBelow(f.Cache.Snapshot(), f.Node+"/") }

// GuestsIn returns all guests of the cluster.
func GuestsIn(s storecache.Snapshot) []Guest { return GuestsBelow(s, "") }

// GuestsBelow returns the guests whose configuration is below a path.
func GuestsBelow(s storecache.Snapshot, path string) []Guest {
	var out []Guest
	for kv := range s.All(NodesPrefix + path) {
		if node, id, ok := GuestAt(s, kv.Key); ok {
			out = append(out, GuestOf(s, kv.Key, kv.Value, node, id))
		}
	}
	sort.Slice(out, func(i, j int) bool { return out[i].ID < out[j].ID })
	return out
}

// GuestOf parses one guest configuration, at most once per revision.
func GuestOf(s storecache.Snapshot, key string, raw []byte, node string, id model.VMID) Guest {
	kind, parse := model.KindOfKey(key), pveconf.ParseGuest
	if kind == model.CT {
		parse = pveconf.ParseContainer
	}
	r, err := storecache.Decode(s, key, parse)
	if err != nil {
		r.Value = pveconf.NewGuest(kind)
	}
	return Guest{ID: id, Node: node, Config: r.Value, Err: err, Raw: raw, Revision: r.Revision}
}

// Owner returns a guest of any node. The path of its configuration determines the owner.
func (f Guests) Owner(id model.VMID) (Guest, error) {
	s := f.Cache.Snapshot()
	if g, ok := OwnerIn(s, id); ok {
		return g, nil
	}
	return Guest{}, missingGuest(s, id)
}

// OwnerIn returns a guest of any node.
func OwnerIn(s storecache.Snapshot, id model.VMID) (Guest, bool) {
	for _, kind := range model.GuestKinds() {
		for node := range s.Dirs(NodesPrefix) {
			if kv, ok := s.Get(kind.ConfigKey(node, id)); ok && (kind == model.VM || !IsStray(s, kv.Key)) {
				return GuestOf(s, kv.Key, kv.Value, node, id), true
			}
		}
	}
	return Guest{}, false
}

// GuestOn returns a guest if node owns it.
func GuestOn(s storecache.Snapshot, node string, id model.VMID) (Guest, bool) {
	for _, kind := range model.GuestKinds() {
		if kv, ok := s.Get(kind.ConfigKey(node, id)); ok && (kind == model.VM || !IsStray(s, kv.Key)) {
			return GuestOf(s, kv.Key, kv.Value, node, id), true
		}
	}
	return Guest{}, false
}

// NoGuest is the error for a guest that does not exist.
func NoGuest(id model.VMID) error {
	return model.Errorf(model.ErrNotFound, "guest %s does not exist; run `sauh vm list` to list guests", id)
}

// Own is Owner for a guest that must belong to this node. Its configuration may be invalid.
func (f Guests) Own(id model.VMID) (Guest, error) {
	g, err := f.Owner(id)
	if err == nil && g.Node != f.Node {
		err = model.Errorf(model.ErrNotFound, "Configuration file '%s' does not exist: guest %s is on node %s",
			g.Kind().ConfigPath(f.Node, id), id, g.Node)
	}
	return g, err
}

// Readable is Own, but also fails if the configuration cannot be parsed.
func (f Guests) Readable(id model.VMID) (Guest, error) {
	g, err := f.Own(id)
	if err == nil {
		err = g.Err
	}
	return g, err
}

// CheckWritable returns an error unless this node owns the guest, can parse its configuration and has quorum.
func (f Guests) CheckWritable(id model.VMID, quorate bool) error {
	if _, err := f.Readable(id); err != nil {
		return err
	}
	if !quorate {
		return WriteError("guest "+id.String(), store.ErrNoQuorum)
	}
	return nil
}

// Of lists the guests under a node's path.
func (f Guests) Of(node string) []model.VMID {
	var out []model.VMID
	s := f.Cache.Snapshot()
	for kv := range s.All(NodesPrefix + node + "/") {
		if _, id, ok := GuestAt(s, kv.Key); ok {
			out = append(out, id)
		}
	}
	return out
}

// JoinIDs formats a list of guests for a message, in numeric order. A long list is truncated, with its total count.
func JoinIDs(ids []model.VMID) string {
	const shown = 10
	var words []string
	for _, id := range slices.Sorted(slices.Values(ids))[:min(shown, len(ids))] {
		words = append(words, id.String())
	}
	if len(ids) > shown {
		words = append(words, fmt.Sprintf("...; %d in total", len(ids)))
	}
	return strings.Join(words, ", ")
}

// DisksWithPending returns a guest's disks and the pending ones that its next start adds. Pending cloud-init drives are
// omitted, because the starting node creates them.
func DisksWithPending(conf *pveconf.Guest) []pveconf.Disk {
	p, err := conf.Pending()
	if err != nil {
		return conf.Disks() // a guest with invalid pending changes cannot start
	}
	return append(conf.Disks(), slices.DeleteFunc(p.Set.Disks(), pveconf.Disk.CloudInit)...)
}

// RequiredDisks returns the disks that a node needs to run the guest. A cloud-init drive is regenerated at each start,
// so one on local storage does not tie the guest to its node.
func RequiredDisks(disks []pveconf.Disk, all []pveconf.Storage) []pveconf.Disk {
	return slices.DeleteFunc(slices.Clone(disks), func(d pveconf.Disk) bool {
		_, local := VolumesOf([]pveconf.Disk{d}, all)
		return local != "" && d.CloudInit()
	})
}

// VolumesOf returns the storages of the disks. local describes one disk that no other node can access, or is "".
func VolumesOf(disks []pveconf.Disk, all []pveconf.Storage) (storages []string, local string) {
	for _, d := range disks {
		if d.Volume == "none" {
			continue // a drive without a medium
		}
		name, ok := VolumeStorage(d.Volume)
		if !ok && pveconf.IsMountKey(d.Key) && d.Shared && d.ReadOnly {
			continue // every node has the directory, and there are no writes to fence
		}
		if !ok {
			local = d.Key + " is the local file " + d.Volume
			continue
		}
		storages = append(storages, name)
		if i := slices.IndexFunc(all, func(s pveconf.Storage) bool { return s.ID == name }); i >= 0 && !all[i].Shared {
			local = d.Key + " is on storage " + name + ", which is not shared"
		}
	}
	return storages, local
}

// ReadGuest reads the configuration of one of a node's guests linearizably.
func ReadGuest(ctx context.Context, st store.Store, node string, id model.VMID) (*pveconf.Guest, error) {
	kv, err := ReadGuestFile(ctx, st, node, id)
	if err != nil {
		return nil, WriteError("look up guest "+id.String(), err)
	}
	return pveconf.ParseAt(kv.Key, kv.Value)
}

// ReadGuestFile reads the file of one of a node's guests linearizably, whichever kind it is. If the node has no such
// guest, ModRevision is 0 and Key is that of a VM.
func ReadGuestFile(ctx context.Context, st store.Store, node string, id model.VMID) (store.KV, error) {
	for _, kind := range model.GuestKinds() {
		kv, err := Read(ctx, st, kind.ConfigKey(node, id))
		if err == nil && kv.ModRevision != 0 && kind == model.CT {
			var record store.KV
			if record, err = Read(ctx, st, model.VMIDPrefix+id.String()); err == nil &&
				!model.ReservesContainer(record.Value) {
				continue // a file that an earlier release stored under a container's key; see IsStray
			}
		}
		if err != nil || kv.ModRevision != 0 {
			return kv, err
		}
	}
	return store.KV{Key: model.GuestConfigKey(node, id)}, nil
}

// EditGuestFile is [EditFile] for the file of one of a node's guests. It returns model.ErrNotFound without one.
func EditGuestFile(
	ctx context.Context, st store.Store, what, node string, id model.VMID, change func(*pveconf.Guest) error,
) error {
	kv, err := ReadGuestFile(ctx, st, node, id)
	if err != nil {
		return WriteError(what, err)
	}
	return EditFile(ctx, st, what, kv.Key, func(old []byte) ([]byte, error) {
		if len(old) == 0 {
			return nil, NoGuest(id)
		}
		conf, err := pveconf.ParseAt(kv.Key, old)
		if err == nil {
			err = change(conf)
		}
		if err != nil {
			return nil, err
		}
		return conf.Bytes(), nil
	})
}

// VolumeStorage returns the storage name in a volume ID, or false for a path.
func VolumeStorage(volid string) (string, bool) {
	name, _, ok := strings.Cut(volid, ":")
	return name, ok && !strings.HasPrefix(volid, "/")
}

// OwnsVolume reports whether a volume's name marks it as belonging to the guest.
func OwnsVolume(id model.VMID, volume string) bool {
	owner, ok := pveconf.OwnerOf(volume)
	return ok && owner == id && !storage.IsMedia(volume)
}

// ApplyPending applies all pending changes to conf, and returns the volumes to free.
func ApplyPending(id model.VMID, conf *pveconf.Guest) (free []string, err error) {
	keys, err := pending.Keys(conf)
	if err != nil {
		return nil, err
	}
	unusedBefore := conf.Unused()
	free, err = pending.Apply(conf, keys...)
	pending.DropForeignUnused(conf, id, unusedBefore)
	return free, err
}
