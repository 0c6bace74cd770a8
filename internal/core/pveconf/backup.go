package pveconf

import "strings"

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
	// ByDefault means that it is omitted although nobody asked for that.
	ByDefault bool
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
			value, _ := g.Get(d.Key)
			m, _ := ParseMount(d.Key, value) // Disks has parsed it
			_, chosen := m.Props.Get("backup")
			b.Excluded, b.ByDefault = "disabled", !chosen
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
