package pveconf

import (
	"cmp"
	"slices"
	"strings"
)

// StorageType describes a type of storage.cfg. The zero value describes a type that Sauh does not support.
type StorageType struct {
	Name string
	// Formats are those of new disks, with the default first. A type that holds no disks has none.
	Formats []string
	// Stream names the format in which volumes are sent to other nodes. Both ends must have the same.
	Stream string
	// Files means that volumes are files, Backups that the type supports that content type, and Shared that it is
	// always shared.
	Files, Backups, Shared bool
	// Thick means that a volume reserves its whole size; see [StorageType.Reserves]. Wipes means that a volume is
	// overwritten before it is used. StoresZeroes means that a thin volume may allocate space for written zeroes, but
	// discarded ranges always read as zeroes.
	Thick, Wipes, StoresZeroes bool
	Replicates                 ReplicationLevel
	// Secrets are the parameters that are never written to storage.cfg.
	Secrets []string

	read    func(*Storage) error
	content []string // default content types
	keys    []string // keys specific to this type
}

// ReplicationLevel says what a local storage can replicate. Each level includes those before it.
type ReplicationLevel int

// The levels of replication. The zero value is none.
const (
	ReplicatesSynchronously ReplicationLevel = iota + 1 // VMs, by synchronous jobs
	ReplicatesVMs                                       // also by scheduled jobs
	ReplicatesAll                                       // also containers and snapshots
)

// storageTypes is the table of the supported types, in the order of the API and the help.
func storageTypes() []StorageType {
	files := strings.Fields("path format preallocation content-dirs mkdir create-base-path create-subdirs " +
		"prune-backups max-protected-backups snapshot-as-volume-chain")
	disks, both := []string{"images"}, []string{"images", "rootdir"}
	raw, rawOrQCOW2 := []string{"raw"}, []string{"raw", "qcow2"}
	return []StorageType{{
		Name: "dir", Formats: rawOrQCOW2, Stream: "dir", Files: true, Backups: true, Replicates: ReplicatesVMs,
		read: (*Storage).readDir, content: both, keys: slices.Concat(files, []string{"shared", "is_mountpoint"}),
	}, {
		Name: "nfs", Formats: rawOrQCOW2, Stream: "dir", Files: true, Backups: true, Shared: true,
		read: (*Storage).readNFS, content: disks,
		keys: append(strings.Fields("server export options client"), files...),
	}, {
		Name: "zfspool", Formats: raw, Stream: "zfspool", Thick: true, StoresZeroes: true, Replicates: ReplicatesAll,
		read: (*Storage).readZFS, content: both, keys: strings.Fields("pool blocksize sparse mountpoint"),
	}, {
		Name: "lvm", Formats: raw, Stream: "lvm", Thick: true, Wipes: true, Replicates: ReplicatesSynchronously,
		read: (*Storage).readLVM, content: both,
		keys: strings.Fields("vgname saferemove shared saferemove_throughput saferemove-stepsize tagged_only base " +
			"snapshot-as-volume-chain"),
	}, {
		Name: "lvmthin", Formats: raw, Stream: "lvm", StoresZeroes: true, Replicates: ReplicatesSynchronously,
		read: (*Storage).readLVMThin, content: both, keys: strings.Fields("vgname thinpool"),
	}, {
		Name: "rbd", Formats: raw, Stream: "rbd", Shared: true,
		read: (*Storage).readRBD, content: disks,
		keys: strings.Fields("pool namespace monhost username krbd data-pool"),
	}, {
		Name: TypeKopia, Backups: true, Secrets: strings.Fields("password secret-key ssh-key ssh-password"),
		read: (*Storage).readRepository, content: []string{ContentBackup}, keys: repositoryKeys(),
	}}
}

// StorageTypeOf describes the type with that name.
func StorageTypeOf(name string) StorageType {
	for _, t := range storageTypes() {
		if t.Name == name {
			return t
		}
	}
	return StorageType{}
}

// StorageTypeNames lists the supported types.
func StorageTypeNames() (names []string) {
	for _, t := range storageTypes() {
		names = append(names, t.Name)
	}
	return names
}

// ReplicatingTypes lists the types that have at least that level, the most capable first.
func ReplicatingTypes(level ReplicationLevel) (names []string) {
	all := slices.DeleteFunc(storageTypes(), func(t StorageType) bool { return t.Replicates < level })
	slices.SortStableFunc(all, func(a, b StorageType) int { return int(b.Replicates - a.Replicates) })
	for _, t := range all {
		names = append(names, t.Name)
	}
	return names
}

// Block reports whether the type's volumes are block devices.
func (t StorageType) Block() bool { return t.Formats != nil && !t.Files }

// Reserves reports whether new volumes reserve their whole size on a storage with these options.
func (t StorageType) Reserves(options map[string]string) bool {
	value, set := options["sparse"]
	sparse, _ := parseBool("sparse", cmp.Or(value, "1")) // a storage with an invalid value cannot be used
	return t.Thick && (!set || !sparse || !slices.Contains(t.keys, "sparse"))
}
