package backup

import (
	"errors"
	"time"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

var (
	// ErrCorrupt means that a backup is truncated or does not match its checksums.
	ErrCorrupt = errors.New("backup is corrupt")
	// ErrPassword means that the password does not open the repository.
	ErrPassword = errors.New("wrong repository password")
	// ErrDiscarded means that a target tried to read a part of a disk that [Export.Discard] had already discarded.
	ErrDiscarded = errors.New("this part of the disk was already discarded")
)

// Type is what a backup contains. The values are the API's "subtype".
type Type string

// The types of backups.
const (
	VM        Type = "qemu"
	Container Type = "lxc"
	// Cluster is the configuration of a cluster. It has files, no disks, and the guest ID 0.
	Cluster Type = "config"
)

// The names of the files in a guest's backup, as in Proxmox VE.
const (
	VMConfig          = "qemu-server.conf"
	VMFirewall        = "qemu-server.fw"
	ContainerConfig   = "pct.conf"
	ContainerFirewall = "pct.fw"
	// References holds the cluster settings that referred to the guest. Proxmox VE does not write this file, so a
	// backup may lack it.
	References = "sauh-references.json"
	// ClusterDump is the only file of a Cluster backup.
	ClusterDump = "cluster.dump"
)

// Info describes a complete backup.
type Info struct {
	// Name is the volume ID without its storage: "backup/vzdump-qemu-100-2026_01_02-03_04_05.vma.zst" for an archive,
	// and "backup/vm/100/2026-01-02T03:04:05Z" in a repository.
	Name string
	Type Type
	VMID model.VMID
	// Time is zero for an archive that has been renamed. Such a backup is never pruned.
	Time time.Time
	// Format is the API's "format", such as "vma.zst", "tar.gz" or "kopia-vm".
	Format string
	// Size is the size of the archive, or of the guest's disks for a backup in a repository, in bytes.
	Size      int64
	Notes     string
	Protected bool
	// Verification is nil if the backup has never been verified.
	Verification *Verification
	// Identity is the UID of the guest, which distinguishes it from other guests that have had its ID, or the UUID of
	// the cluster. Earlier releases and Proxmox VE record none.
	Identity string

	// Relation and Owners are set by the backup catalog of the agent (Sauh's per-node service), not by a target. Owners
	// lists who had access to the guest, and is nil unless the backup belongs to a guest that was destroyed in this
	// cluster.
	Relation Relation             `json:"-"`
	Owners   *access.FormerOwners `json:"-"`
}

// Relation describes which guest a backup belongs to.
type Relation int

// The relations.
const (
	// Unassigned means that the backup's guest is unknown. Such a backup is never pruned.
	Unassigned Relation = iota
	// Present means that the backup belongs to the guest that currently has its ID.
	Present
	// Former means that the guest was destroyed or belongs to another cluster. Such a backup is pruned only if
	// Info.Owners is set.
	Former
)

// Verification is the result of the latest check of a backup.
type Verification struct {
	// State is the result of checking the data: "ok" or "failed".
	State string `json:"state"`
	// Boot is the result of a boot test, "ok" or "failed". It is empty if there was none.
	Boot string `json:"boot,omitempty"`
	Time int64  `json:"time"` // Unix seconds
	UPID string `json:"upid,omitempty"`
}

// The values of Verification.State and Verification.Boot.
const (
	Passed = "ok"
	Failed = "failed"
)

// Annotation is a change to the attributes of a backup. Nil fields are left unchanged.
type Annotation struct {
	Notes        *string
	Protected    *bool
	Verification *Verification
	Identity     *string
	// Log replaces the log file of an archive, even if a hook script has moved the archive away. It cannot be combined
	// with other changes. A repository keeps no logs.
	Log *string
}

// Manifest is the content of a backup, without the data.
type Manifest struct {
	Type Type
	VMID model.VMID
	Time time.Time
	// Files are configuration files by name, such as VMConfig. They are untrusted input when read from a backup.
	Files map[string][]byte
	// Disks are the images in the backup. A container's archive has a file tree instead.
	Disks []Disk
}

// Disk is an image in a backup.
type Disk struct {
	// Device is Proxmox VE's name for a VM's disk: "drive-scsi0", "drive-efidisk0" or "drive-tpmstate0-backup". For a
	// container's volume it is the configuration key: "rootfs" or "mp0".
	Device string
	Size   int64 // bytes
	// Mark is a unique ID of this backup's point in time, if the source tracks changes from then on. The next
	// incremental backup names it as its base.
	Mark string
}

// Result describes a new backup.
type Result struct {
	Info Info
	// Read is the number of bytes read from the guest, and Stored the number added to the target.
	Read, Stored int64
	// Incremental names the devices of which only the changes were read.
	Incremental []string
}
