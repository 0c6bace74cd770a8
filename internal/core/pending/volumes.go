package pending

import (
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// volume is a volume referenced by a configuration key.
type volume struct {
	key, id string
	// medium is set for a CD image, which the guest does not own.
	medium bool
	// regenerated is set for the cloud-init volume, which is recreated on demand.
	regenerated bool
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

// volumeAt returns the volume that a key references. ok is false if there is none; a host path is not a volume.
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
	} else { // a key with other options than a disk's
		v.id, _, _ = strings.Cut(strings.TrimPrefix(value, "file="), ",")
	}
	isVolume := strings.Contains(v.id, ":")
	if v.medium && pveconf.IsCloudInit(v.id) {
		v.medium, v.regenerated = false, true
	}
	return v, isVolume && !strings.HasPrefix(v.id, "/")
}

// volumesOf lists the volumes in the main and pending sections of g, except CD images.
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

// Volumes lists the distinct volumes of a guest's current, pending and unused disks.
func Volumes(g *pveconf.Guest) []string {
	var ids []string
	for _, v := range volumesOf(g) {
		if !slices.Contains(ids, v.id) {
			ids = append(ids, v.id)
		}
	}
	return ids
}

// Snippets lists the hook scripts and cicustom files in the current, pending and snapshot configurations of g.
func Snippets(g *pveconf.Guest) (ids []string) {
	all := []*pveconf.Guest{g}
	if p, err := g.Pending(); err == nil {
		all = append(all, p.Set)
	}
	for _, s := range g.Sections() {
		if conf, err := s.Config(); err == nil { // an unreadable snapshot cannot be rolled back to
			all = append(all, conf)
		}
	}
	for _, conf := range all {
		custom := conf.CloudInit().Custom
		ids = append(ids, conf.HookScript(), custom.Meta, custom.Network, custom.User, custom.Vendor)
	}
	return slices.DeleteFunc(ids, func(id string) bool { return id == "" })
}

// keepVolumes adds an unused[n] entry for each volume in before that g no longer references, and removes the entries of
// volumes that are attached again. It returns free with any detached cloud-init volume appended.
func keepVolumes(g *pveconf.Guest, before []volume, free []string) ([]string, error) {
	now := volumesOf(g)
	for _, v := range now {
		if isUnused(v.key) && slices.ContainsFunc(now, func(o volume) bool {
			return o.id == v.id && !isUnused(o.key)
		}) {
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
		if v.regenerated && !slices.Contains(free, v.id) {
			free = append(free, v.id)
		}
	}
	return free, nil
}

// DropForeignUnused removes the unused[n] entries of guest id whose volumes belong to other guests, except the entries
// in existing. The guest must neither keep nor migrate such a volume.
func DropForeignUnused(g *pveconf.Guest, id model.VMID, existing []pveconf.Prop) {
	for _, p := range g.Unused() {
		if owner, ok := pveconf.OwnerOf(p.Value); ok && owner != id && !slices.Contains(existing, p) {
			g.Delete(p.Key)
		}
	}
}

// checkAttachedOnce rejects a volume that would be attached twice after the next start.
func checkAttachedOnce(g *pveconf.Guest, set map[string]string) error {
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

// RemoveFromBootOrder removes a deleted device from the boot order.
func RemoveFromBootOrder(g *pveconf.Guest, key string) {
	order := g.BootOrder()
	if !slices.Contains(order, key) {
		return
	}
	order = slices.DeleteFunc(order, func(d string) bool { return d == key })
	if len(order) == 0 || g.Set("boot", "order="+strings.Join(order, ";")) != nil {
		g.Delete("boot")
	}
}

// addToBootOrder appends the new CD drives in set to the boot order, if there is one and the edit does not change it.
// As in Proxmox VE, disks must be added explicitly.
func addToBootOrder(g *pveconf.Guest, p *pveconf.Pending, set map[string]string) error {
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
	return stageSet(g, p, "boot", "order="+strings.Join(joined, ";"))
}

// requiredVolumes lists the volumes that g requires: its disks and its saved memory state.
func requiredVolumes(g *pveconf.Guest) []volume {
	all := slices.DeleteFunc(volumesOf(g), func(v volume) bool { return isUnused(v.key) })
	if memory, ok := g.Get("vmstate"); ok {
		all = append(all, volume{key: "vmstate", id: memory})
	}
	return all
}

// UsedBy returns the key or snapshot of g that needs a volume, or "" if there is none. unused[n] does not count.
func UsedBy(g *pveconf.Guest, id string) string {
	for _, v := range requiredVolumes(g) {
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
		for _, v := range requiredVolumes(conf) {
			if pveconf.SameVolume(v.id, id) && !v.regenerated {
				return "snapshot " + s.Name
			}
		}
	}
	return ""
}
