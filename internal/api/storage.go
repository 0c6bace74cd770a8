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
	// LateWrites: what a node that was cut off had begun to write may still arrive, so its guard has to stop that.
	LateWrites bool   `json:"late_writes"`
	Active     bool   `json:"active"`
	Reason     string `json:"reason,omitempty"` // why it is not active
	// Skipped: this node does not even try to use it, because it is disabled, for other nodes, or such that Sauh cannot.
	Skipped bool `json:"-"`
	// Witness: the node is a witness, which uses no storage.
	Witness bool `json:"witness,omitempty"`
	storage.Capacity
	// Keys are those of its section in storage.cfg, and Digest is that file's.
	Keys   map[string]string `json:"keys,omitempty"`
	Digest string            `json:"digest,omitempty"`
}

// StorageChange is what somebody wants changed of a storage's section.
type StorageChange struct {
	Set    map[string]string
	Delete []string
	Digest string // of the file that was looked at; "" skips the check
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
	// VolumePath is what programs on this node open.
	VolumePath(ctx context.Context, volid string) (string, error)
	AllocateVolume(ctx context.Context, name string, a storage.Allocation) (storage.Volume, error)
	// FileUsers lists the guests whose configuration, pending changes or snapshots name an ISO image or a snippet.
	FileUsers(ctx context.Context, volid string) ([]FileUser, error)
	// DeleteVolume begins a task.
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

// StorageFiles brings files to storages that this node reaches: images of CDs, and of disks to import.
type StorageFiles interface {
	// CheckFile says what speaks against a file before any of it is sent. Errors as [storage.Keeper].
	CheckFile(ctx context.Context, name string, f storage.File) error
	// Upload begins a task that writes what r gives into a storage. It returns when r is at its end, or when nobody reads it any more.
	// Without f.Replace, an existing file must have the same content.
	Upload(ctx context.Context, name string, f storage.File, sum Checksum, r io.Reader) (upid string, err error)
	// Download begins a task that fetches a file.
	Download(ctx context.Context, name string, f storage.File, sum Checksum, from Source) (upid string, err error)
	// AskSource says what a server tells of a file.
	AskSource(ctx context.Context, from Source) (SourceInfo, error)
	// CopyVolume begins a task that copies a disk volume. ErrNotFound,
	// ErrExists, ErrInvalid.
	CopyVolume(ctx context.Context, c VolumeCopy) (upid string, err error)
}

// VolumeCopy asks for a copy of a volume. Volume and Target are volume IDs.
type VolumeCopy struct {
	Volume, Target string
	TargetNode     string // "" is the node of the source
}

// Checksum is what a file must have; the zero value asks for none.
type Checksum = fetch.Checksum

// Source is where a file is fetched from.
type Source = fetch.Source

// SourceInfo is what a server tells of a file.
type SourceInfo = fetch.Info
