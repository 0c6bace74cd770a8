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
	// References is Sauh's own: the settings of the cluster that referred to the guest. A backup may lack it.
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
	// Identity is the UID of the guest, or the UUID of the cluster. Earlier releases and Proxmox VE record none.
	Identity string

	// Relation and Owners are set by the agent's catalog, not by a target. Owners is nil unless the backup is that of a
	// guest that this cluster has destroyed.
	Relation Relation             `json:"-"`
	Owners   *access.FormerOwners `json:"-"`
}

// Relation describes which guest a backup belongs to.
type Relation int

// The relations.
const (
	// Unassigned backups are of an unknown guest. They are never pruned.
	Unassigned Relation = iota
	// Present is the guest that has the backup's ID now.
	Present
	// Former is a guest that was destroyed, or that another cluster has. Only with Owners is it pruned.
	Former
)

// Verification is the result of the latest check of a backup.
type Verification struct {
	// State is "ok" or "failed", and is about the data.
	State string `json:"state"`
	// Boot is "ok" or "failed" if the backup was also started.
	Boot string `json:"boot,omitempty"`
	Time int64  `json:"time"` // Unix seconds
	UPID string `json:"upid,omitempty"`
}

// The values of Verification.State and Verification.Boot.
const (
	Passed = "ok"
	Failed = "failed"
)

// Annotation changes the attributes of a backup that are not nil.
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
	// Mark identifies the instant of this backup if the source tracks changes from then on. It is unique.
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
