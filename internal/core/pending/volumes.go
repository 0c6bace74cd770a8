package pending

import (
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// volume is a volume as one key of a file names it.
type volume struct {
	key, id string
	// medium is in a CD drive, which does not own it.
	medium bool
	// remade is made anew when it is needed: the disk that cloud-init reads.
	remade bool
}

// isDrive reports whether a key names a disk or a drive, attached or not.
func isDrive(key string) bool {
	family, _, _ := pveconf.SplitIndex(key)
	return pveconf.IsMountKey(key) ||
		slices.Contains([]string{"virtio", "scsi", "sata", "ide", "efidisk", "tpmstate", "unused"}, family)
}

func isUnused(key string) bool {
	family, _, _ := pveconf.SplitIndex(key)
	return family == "unused"
}

// volumeAt reads the volume that a key names; ok is false if it names none: a file of the node's is no volume.
func volumeAt(g *pveconf.Guest, key string) (v volume, ok bool) {
	value, ok := g.Get(key)
	if !ok || !isDrive(key) {
		return volume{}, false
	}
	v = volume{key: key}
	like := "scsi0"
	if g.Kind() == model.CT {
		like, value = key, strings.TrimPrefix(value, "volume=")
	}
	if d, err := pveconf.ParseDisk(like, value); err == nil {
		v.id, v.medium = d.Volume, d.CDROM
	} else { // options of its own
		v.id, _, _ = strings.Cut(strings.TrimPrefix(value, "file="), ",")
	}
	isVolume := strings.Contains(v.id, ":")
	if v.medium && pveconf.IsCloudInit(v.id) {
		v.medium, v.remade = false, true
	}
	return v, isVolume && !strings.HasPrefix(v.id, "/")
}

// volumesOf lists the volumes that g names, as they are now and as they wait.
func volumesOf(g *pveconf.Guest) []volume {
	var all []volume
	add := func(g *pveconf.Guest) {
		for _, key := range g.Keys() {
			if v, ok := volumeAt(g, key); ok && !v.medium {
				all = append(all, v)
			}
		}
	}
	add(g)
	if p, err := g.Pending(); err == nil {
		add(p.Set)
	}
	return all
}

// Volumes lists, each once, the volumes that belong to a guest by its file: disks that it has, that wait, and unused ones.
func Volumes(g *pveconf.Guest) []string {
	var ids []string
	for _, v := range volumesOf(g) {
		if !slices.Contains(ids, v.id) {
			ids = append(ids, v.id)
		}
	}
	return ids
}

// Snippets lists the files on storages that g names, now, from its next start on or in a snapshot: its hookscript, and what cloud-init is told in place of the rest.
func Snippets(g *pveconf.Guest) (ids []string) {
	all := []*pveconf.Guest{g}
	if p, err := g.Pending(); err == nil {
		all = append(all, p.Set)
	}
	for _, s := range g.Sections() {
		if conf, err := s.Config(); err == nil { // one that cannot be read is never gone back to
			all = append(all, conf)
		}
	}
	for _, conf := range all {
		custom := conf.CloudInit().Custom
		ids = append(ids, conf.HookScript(), custom.Meta, custom.Network, custom.User, custom.Vendor)
	}
	return slices.DeleteFunc(ids, func(id string) bool { return id == "" })
}

// keepVolumes gives each volume that g named before and names no more the first free unused[n], and takes that away from
// those that are a disk. It returns free with those that are made anew where they are needed.
func keepVolumes(g *pveconf.Guest, before []volume, free []string) ([]string, error) {
	now := volumesOf(g)
	for _, v := range now {
		if isUnused(v.key) && slices.ContainsFunc(now, func(o volume) bool { return o.id == v.id && !isUnused(o.key) }) {
			g.Delete(v.key)
		}
	}
	for _, v := range before {
		if slices.ContainsFunc(now, func(o volume) bool { return o.id == v.id }) {
			continue
		}
		if err := g.AddUnused(v.id); err != nil {
			return nil, err
		}
		if v.remade && !slices.Contains(free, v.id) {
			free = append(free, v.id)
		}
	}
	return free, nil
}

// KeepOwn forgets the unused volumes of the guest id that were made for other guests, but for those that it had: they are not its to keep, and not to take along.
func KeepOwn(g *pveconf.Guest, id model.VMID, had []pveconf.Prop) {
	for _, p := range g.Unused() {
		if owner, ok := pveconf.OwnerOf(p.Value); ok && owner != id && !slices.Contains(had, p) {
			g.Delete(p.Key)
		}
	}
}

// oneDiskEach refuses a volume that the guest would have as two disks from its next start on.
func oneDiskEach(g *pveconf.Guest, set map[string]string) error {
	next, err := Merged(g)
	if err != nil {
		return err
	}
	all := volumesOf(next)
	for _, v := range all {
		for _, o := range all {
			if _, isNew := set[v.key]; isNew && o.id == v.id && o.key != v.key {
				return model.Invalidf(v.key, "%s is already attached as %s; a volume can be attached only once",
					v.id, o.key)
			}
		}
	}
	return nil
}

// LeaveBootOrder takes a device that is gone out of the boot order.
func LeaveBootOrder(g *pveconf.Guest, key string) {
	order := g.BootOrder()
	if !slices.Contains(order, key) {
		return
	}
	order = slices.DeleteFunc(order, func(d string) bool { return d == key })
	if len(order) == 0 || g.Set("boot", "order="+strings.Join(order, ";")) != nil {
		g.Delete("boot")
	}
}

// joinBootOrder puts the CD drives that set makes at the end of the boot order, if there is one and no other is asked for: somebody
// may want to boot from what is in them. A disk has to be put there by hand, as in Proxmox VE.
func joinBootOrder(g *pveconf.Guest, p *pveconf.Pending, set map[string]string) error {
	order := p.Set.BootOrder()
	if order == nil {
		order = g.BootOrder()
	}
	gone := slices.ContainsFunc(p.Delete, func(d pveconf.PendingDelete) bool { return d.Key == "boot" })
	if _, asked := set["boot"]; asked || gone || len(order) == 0 {
		return nil
	}
	joined := slices.Clone(order)
	for _, key := range slices.Sorted(maps.Keys(set)) {
		key = pveconf.Canonical(key)
		_, old := g.Get(key)
		if v, _ := volumeAt(p.Set, key); v.medium && !old && !slices.Contains(joined, key) {
			joined = append(joined, key)
		}
	}
	if len(joined) == len(order) {
		return nil
	}
	return noteSet(g, p, "boot", "order="+strings.Join(joined, ";"))
}

// needed lists the volumes that g cannot do without: those of its disks, and the memory that it goes on from.
func needed(g *pveconf.Guest) []volume {
	all := slices.DeleteFunc(volumesOf(g), func(v volume) bool { return isUnused(v.key) })
	if memory, ok := g.Get("vmstate"); ok {
		all = append(all, volume{key: "vmstate", id: memory})
	}
	return all
}

// UsedBy names a key or a snapshot of g, other than unused[n], that needs a volume; "" for none.
func UsedBy(g *pveconf.Guest, id string) string {
	for _, v := range needed(g) {
		if pveconf.SameVolume(v.id, id) {
			return v.key
		}
	}
	for _, s := range g.Sections() {
		conf, err := s.Config()
		if err != nil {
			if strings.Contains(s.Text, id) {
				return "[" + s.Name + "]"
			}
			continue
		}
		for _, v := range needed(conf) {
			if pveconf.SameVolume(v.id, id) && !v.remade {
				return "snapshot " + s.Name
			}
		}
	}
	return ""
}
