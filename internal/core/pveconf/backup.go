package pveconf

import (
	"slices"
	"strings"
)

// LockBackup is the lock in the configuration of a guest that is being backed up.
const LockBackup = "backup"

// LockCreate is the lock of a guest that has no data yet, or exists only for a boot test.
const LockCreate = "create"

// BackupDisk is a disk or a mount point, and whether a backup contains it.
type BackupDisk struct {
	Disk
	// Device is its name in a backup.
	Device string
	// Excluded is the reason why backups omit it, or "".
	Excluded string
	// Implicit marks a mount point that is included without the option backup. Proxmox VE, and Sauh up to 0.2.0, omit
	// such a mount point.
	Implicit bool
}

// String names the disk, and says why backups omit it if they do.
func (b BackupDisk) String() string {
	if b.Excluded == "" {
		return b.Key + " (" + b.Volume + ")"
	}
	return b.Key + " (" + b.Volume + "): " + b.Excluded
}

// BackupCandidates lists the guest's disks or mount points without CD drives, including those that backups omit.
func (g *Guest) BackupCandidates() []BackupDisk {
	var all []BackupDisk
	for _, d := range g.Disks() {
		if d.CDROM {
			continue
		}
		b := BackupDisk{Disk: d, Device: BackupDevice(d.Key)}
		container := b.Device == d.Key
		switch {
		case container && strings.HasPrefix(d.Volume, "/"):
			b.Excluded = "not a volume"
		case container && d.NoBackup:
			b.Excluded = "disabled"
		case container && d.Key != "rootfs":
			_, explicit := d.Props.Get("backup")
			b.Implicit = !explicit
		case d.NoBackup:
			b.Excluded = "backup=no"
		case d.Key == "efidisk0" && g.BIOS() != "ovmf":
			b.Excluded = "efidisk but no OVMF BIOS"
		}
		all = append(all, b)
	}
	return all
}

// BackupDisks lists the disks or mount points that a backup contains.
func (g *Guest) BackupDisks() []BackupDisk {
	var included []BackupDisk
	for _, d := range g.BackupCandidates() {
		if d.Excluded == "" {
			included = append(included, d)
		}
	}
	return included
}

// BackupOmissions lists the disks and mount points that a backup omits, including unused volumes.
func (g *Guest) BackupOmissions() []BackupDisk {
	omitted := slices.DeleteFunc(g.BackupCandidates(), func(d BackupDisk) bool { return d.Excluded == "" })
	for _, unused := range g.Unused() {
		omitted = append(omitted, BackupDisk{Key: unused.Key, Volume: unused.Value, Excluded: "not attached"})
	}
	return omitted
}

// BackupDevice returns the name that the disk or mount point with a configuration key has in a backup.
func BackupDevice(key string) string {
	switch {
	case key == "rootfs" || strings.HasPrefix(key, "mp"):
		return key
	case key == "tpmstate0":
		return "drive-tpmstate0-backup"
	}
	return "drive-" + key
}
