package api

import (
	"context"
	"io"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/fetch"
)

// StorageInfo is one configured storage as seen from this node.
type StorageInfo struct {
	Storage string `json:"storage"`
	Type    string `json:"type"`
	Path    string `json:"path,omitempty"`
	Content string `json:"content"`
	Shared  bool   `json:"shared"`
	// LateWrites is set if the writes of a partitioned node may still reach the storage after its guests were stopped.
	// The node's guard (its self-fencing daemon) must then block them.
	LateWrites bool   `json:"late_writes"`
	Active     bool   `json:"active"`
	Reason     string `json:"reason,omitempty"` // why it is not active
	// Skipped is set if this node does not try to use the storage: it is disabled, restricted to other nodes, or
	// unsupported.
	Skipped bool `json:"-"`
	// Witness is set if the node is a witness, which only votes and uses no storage.
	Witness bool `json:"witness,omitempty"`
	storage.Capacity
	// Keys are those of its section in storage.cfg, and Digest is that file's.
	Keys   map[string]string `json:"keys,omitempty"`
	Digest string            `json:"digest,omitempty"`
}

// StorageChange is a requested change to a storage's section.
type StorageChange struct {
	Set    map[string]string
	Delete []string
	Digest string // expected digest of storage.cfg; "" skips the check
}

// Storages configures storages and handles volumes.
type Storages interface {
	ListStorages(ctx context.Context) ([]StorageInfo, error)
	// AddStorage takes the keys of storage.cfg: type, path, shared, content, late-writes.
	AddStorage(ctx context.Context, name string, params map[string]string) error
	// ChangeStorage refuses a change that would harm a guest that uses the storage. ErrNotFound, ErrBusy, ErrConflict.
	ChangeStorage(ctx context.Context, name string, c StorageChange) error
	RemoveStorage(ctx context.Context, name string) error
	Content(ctx context.Context, name string) ([]storage.Volume, error)
	// VolumePath returns the path by which programs on this node open a volume.
	VolumePath(ctx context.Context, volid string) (string, error)
	// PlannedPath returns the path that a volume will have once it exists. It does not access the storage.
	PlannedPath(volid string) (string, error)
	AllocateVolume(ctx context.Context, name string, a storage.Allocation) (storage.Volume, error)
	// FileUsers lists the guests whose configuration, pending changes or snapshots name an ISO image or a snippet.
	FileUsers(ctx context.Context, volid string) ([]FileUser, error)
	// DeleteVolume starts a task.
	DeleteVolume(ctx context.Context, volid string) (upid string, err error)
}

// FileUser is a guest that uses an ISO image or a snippet.
type FileUser struct {
	VMID model.VMID `json:"vmid"`
	Name string     `json:"name,omitempty"`
}

// FileUse is what a user learns about the guests that use an ISO image or a snippet.
type FileUse struct {
	Guests []FileUser `json:"guests"`
	// Hidden counts the guests that the user may not see.
	Hidden int `json:"hidden"`
}

// StorageFiles transfers files, such as ISO images and disk images to import, to this node's storages.
type StorageFiles interface {
	// CheckFile validates an upload before any data is sent. Its errors are those of [storage.FileStore].
	CheckFile(ctx context.Context, name string, f storage.File) error
	// Upload starts a task that writes r to a storage. It returns when r is exhausted or the task stops reading.
	// Without f.Replace, an existing file must have the same content.
	Upload(ctx context.Context, name string, f storage.File, sum Checksum, r io.Reader) (upid string, err error)
	// Download starts a task that fetches a file.
	Download(ctx context.Context, name string, f storage.File, sum Checksum, from Source) (upid string, err error)
	// QuerySource returns the metadata that a server reports for a file.
	QuerySource(ctx context.Context, from Source) (SourceInfo, error)
	// CopyVolume starts a task that copies a disk volume. Errors: ErrNotFound, ErrExists, ErrInvalid.
	CopyVolume(ctx context.Context, c VolumeCopy) (upid string, err error)
}

// VolumeCopy asks for a copy of a volume. Volume and Target are volume IDs.
type VolumeCopy struct {
	Volume, Target string
	TargetNode     string // "" is the node of the source
}

// Checksum is a file's expected checksum; the zero value skips the check.
type Checksum = fetch.Checksum

// Source is where a file is fetched from.
type Source = fetch.Source

// SourceInfo is the metadata that a server reports for a file.
type SourceInfo = fetch.Info
