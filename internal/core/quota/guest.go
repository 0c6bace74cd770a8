package quota

import (
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
)

// smallVolume is the size up to which a volume is not counted. EFI disks, TPM states and cloud-init drives are that
// small, and would otherwise keep two disks of 8 GiB from fitting into 16 GiB.
const smallVolume = 4 * units.MiB

// Sizes are the sizes of volumes in bytes, by volume ID.
type Sizes map[string]int64

// DiskUsage returns the quota usage of volumes with these sizes.
func DiskUsage(sizes ...int64) (u Usage) {
	for _, size := range sizes {
		if size > smallVolume {
			u.Disk = add(u.Disk, size)
		}
	}
	return u
}

// Volumes returns all volumes that a guest keeps: attached, pending, unused, in snapshots, and saved memory. Each has
// the largest size that the configuration gives it, which is 0 for unused volumes and saved memory.
func Volumes(id model.VMID, conf *pveconf.Guest) Sizes {
	out := Sizes{}
	all := []*pveconf.Guest{conf}
	if p, err := conf.Pending(); err == nil {
		all = append(all, p.Set)
	}
	snapshots, _ := conf.Snapshots() // a snapshot that cannot be parsed contributes no volumes
	for _, s := range snapshots {
		all = append(all, s.Config)
	}
	for _, g := range all {
		for _, p := range append(g.OwnDisks(), g.Unused()...) {
			out[p.Value] += 0
		}
		for _, d := range g.Disks() {
			owner, _ := pveconf.OwnerOf(d.Volume)
			// a disk can be attached as a CD
			if size, isDisk := out[d.Volume]; isDisk || owner == id && !d.CloudInit() {
				out[d.Volume] = max(size, d.Size)
			}
		}
		if volume, ok := g.Get("vmstate"); ok {
			out[volume] += 0
		}
	}
	return out
}

// Of returns the quota usage of a guest. measured has the last known sizes of its volumes, because a configuration
// lacks some sizes, and users can edit the others.
func Of(id model.VMID, conf *pveconf.Guest, measured Sizes) Usage {
	u := computeUsage(conf)
	if next, err := pending.Merged(conf); err == nil {
		u = u.Max(computeUsage(next))
	}
	// an interrupted rollback is completed without a quota check, so count its result now
	if conf.Lock() == "rollback" {
		if s, ok, _ := conf.Snapshot(conf.Parent()); ok {
			u = u.Max(computeUsage(s.Config))
		}
	}
	renamed := false
	for volume, size := range Volumes(id, conf) {
		was, known := measured[volume]
		renamed = renamed || !known && size == 0
		u = u.Plus(DiskUsage(max(size, was)))
	}
	if renamed { // a migration can rename an unused volume, which must count until it is measured again
		var before Usage
		for _, size := range measured {
			before = before.Plus(DiskUsage(size))
		}
		u = u.Max(before)
	}
	return u
}

func computeUsage(conf *pveconf.Guest) Usage {
	u := Usage{Guests: 1, Memory: min(conf.MemoryMiB(), maxAmount/units.MiB) * units.MiB}
	const most = 1 << 30 // keeps the product in range
	u.Cores = int64(min(conf.Cores(), most)) * int64(min(conf.Sockets(), most))
	if Uncapped(conf) {
		u.Cores, u.Uncapped = 1, 1
	}
	return u
}

// Uncapped reports whether conf is that of a container that may use all cores of its node.
func Uncapped(conf *pveconf.Guest) bool {
	return conf.Kind() == model.CT && conf.Container().Cores == 0
}
