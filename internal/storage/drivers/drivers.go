// Package drivers is the table that connects each storage type to its driver. Its callers open and probe storages
// without knowing their types. It keeps no state; start reading with table.
package drivers

import (
	"context"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/storage/lvm"
	"sauh.dev/sauh/internal/storage/nfs"
	"sauh.dev/sauh/internal/storage/rbd"
	"sauh.dev/sauh/internal/storage/zfs"
)

// Node is what a node supplies to the driver of one storage. The drivers' Config types describe the fields.
type Node struct {
	Name         string
	ContentOf    storage.ContentOf
	Reserved     storage.ReservedDisks
	BlockedCalls *storage.BlockedCalls
	Locks        *storage.KeyedMutex
	Attachments  *storage.Attachments
	MountRecords string // see mount.Records.Dir
	// HasFileSystem reports whether the kernel can mount a file system type.
	HasFileSystem func(name string) bool
	// Files are the storage's options for file volumes, and CephUser is the node's user for it.
	Files    dir.Options
	CephUser string
	// Directory returns the configuration of a directory storage, which includes the node's records of it.
	Directory func() dir.Config
}

// DirectoryProbe checks that a directory can be written and read.
type DirectoryProbe func(path string) error

type driver struct {
	types  []string // as in storage.cfg
	mounts bool     // open may return a mount.Mounter
	open   func(s pveconf.Storage, n Node) (storage.Driver, error)
	// scheme starts the results of the driver's storage.Probed.Place, which probe checks. name identifies the prober.
	scheme string
	probe  func(ctx context.Context, place, name string, directory DirectoryProbe) error
}

func table() []driver {
	return []driver{{
		types: []string{"dir"}, scheme: dir.Scheme,
		open:  func(_ pveconf.Storage, n Node) (storage.Driver, error) { return dir.New(n.Directory()) },
		probe: func(_ context.Context, place, _ string, check DirectoryProbe) error { return dir.Probe(place, check) },
	}, {
		types: []string{"nfs"}, scheme: nfs.Scheme, mounts: true,
		open: func(s pveconf.Storage, n Node) (storage.Driver, error) {
			return nfs.Open(nfs.Config{
				Name: s.ID, Server: s.Server, Export: s.Export, Path: s.Path, Options: s.Options, Client: s.Client,
				LateWrites: s.LateWrites, Content: s.Content, ContentOf: n.ContentOf, BlockedCalls: n.BlockedCalls,
				RecordDir: n.MountRecords, Files: n.Files,
			}, func() bool { return n.HasFileSystem("nfs4") })
		},
		probe: func(_ context.Context, place, name string, _ DirectoryProbe) error { return nfs.Probe(place, name) },
	}, {
		types: []string{"zfspool"}, scheme: zfs.Scheme,
		open: func(s pveconf.Storage, n Node) (storage.Driver, error) {
			return zfs.New(zfs.Config{
				Name: s.ID, Node: n.Name, Pool: s.Pool, Blocksize: s.Blocksize, Sparse: s.Sparse, Content: s.Content,
				ContentOf: n.ContentOf, Reserved: n.Reserved, BlockedCalls: n.BlockedCalls, Locks: n.Locks,
			})
		},
		probe: func(ctx context.Context, place, _ string, _ DirectoryProbe) error { return zfs.Probe(ctx, place) },
	}, {
		types: []string{"lvm", "lvmthin"}, scheme: lvm.Scheme,
		open: func(s pveconf.Storage, n Node) (storage.Driver, error) {
			return lvm.New(lvm.Config{
				Name: s.ID, Group: s.Group, Node: n.Name, ThinPool: s.ThinPool, SafeRemove: s.SafeRemove,
				Content: s.Content, ContentOf: n.ContentOf, Reserved: n.Reserved, BlockedCalls: n.BlockedCalls,
				Attachments: n.Attachments, Locks: n.Locks,
			})
		},
		probe: func(ctx context.Context, place, _ string, _ DirectoryProbe) error { return lvm.Probe(ctx, place) },
	}, {
		types: []string{"rbd"}, scheme: rbd.Scheme,
		open: func(s pveconf.Storage, n Node) (storage.Driver, error) {
			return rbd.New(rbd.Config{
				Name: s.ID, Pool: s.Pool, Namespace: s.Namespace, User: n.CephUser, MonHost: s.Monitors,
				LateWrites: s.LateWrites, Content: s.Content, ContentOf: n.ContentOf, Locks: n.Locks,
			})
		},
		probe: func(ctx context.Context, place, _ string, _ DirectoryProbe) error { return rbd.Probe(ctx, place) },
	}}
}

// driverOf returns the zero value for a type that has no driver.
func driverOf(storageType string) driver {
	for _, d := range table() {
		if slices.Contains(d.types, storageType) {
			return d
		}
	}
	return driver{}
}

// Open returns the driver of a storage. It only validates the configuration, and does not contact the storage.
func Open(s pveconf.Storage, n Node) (storage.Driver, error) {
	if d := driverOf(s.Type); d.open != nil {
		return d.open(s, n)
	}
	return nil, model.Errorf(model.ErrUnavailable, "storage '%s' cannot be used: type %q has no driver", s.ID, s.Type)
}

// Mounts reports whether the driver of a storage type may be a mount.Mounter.
func Mounts(storageType string) bool { return driverOf(storageType).mounts }

// Probe checks the health of a storage once. place is a result of storage.Probed.Place, or else a directory.
func Probe(ctx context.Context, place, name string, directory DirectoryProbe) error {
	for _, d := range table() {
		if strings.HasPrefix(place, d.scheme) {
			return d.probe(ctx, place, name, directory)
		}
	}
	return directory(place)
}
