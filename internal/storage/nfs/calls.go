package nfs

import (
	"context"
	"io"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// callMounted calls into package dir once the export is mounted and the server has responded.
func (d *Driver) callMounted[T any](ctx context.Context, call func() (T, error)) (none T, err error) {
	if err := d.Activate(ctx); err != nil {
		return none, err
	}
	return call()
}

// callMountedNoResult is callMounted for a call that returns only an error.
func (d *Driver) callMountedNoResult(ctx context.Context, call func() error) error {
	if err := d.Activate(ctx); err != nil {
		return err
	}
	return call()
}

// Allocate implements storage.Driver.
func (d *Driver) Allocate(ctx context.Context, a storage.Allocation) (storage.Volume, error) {
	return d.callMounted(ctx, func() (storage.Volume, error) { return d.files.Allocate(ctx, a) })
}

// Import implements storage.Driver.
func (d *Driver) Import(ctx context.Context, a storage.Allocation, file string) (storage.Volume, error) {
	return d.callMounted(ctx, func() (storage.Volume, error) { return d.files.Import(ctx, a, file) })
}

// List implements storage.Driver.
func (d *Driver) List(ctx context.Context) ([]storage.Volume, error) {
	return d.callMounted(ctx, func() ([]storage.Volume, error) { return d.files.List(ctx) })
}

// Delete implements storage.Driver.
func (d *Driver) Delete(ctx context.Context, volid string) error {
	return d.callMountedNoResult(ctx, func() error { return d.files.Delete(ctx, volid) })
}

// Identity implements storage.Identifier.
func (d *Driver) Identity(ctx context.Context, volid string) (string, error) {
	return d.callMounted(ctx, func() (string, error) { return d.files.Identity(ctx, volid) })
}

// RemoveParts implements storage.PartRemover.
func (d *Driver) RemoveParts(ctx context.Context, id model.VMID) error {
	return d.callMountedNoResult(ctx, func() error { return d.files.RemoveParts(ctx, id) })
}

// Capacity implements storage.Driver.
func (d *Driver) Capacity(ctx context.Context) (storage.Capacity, error) {
	return d.callMounted(ctx, func() (storage.Capacity, error) { return d.files.Capacity(ctx) })
}

// Lookup implements storage.Driver.
func (d *Driver) Lookup(ctx context.Context, volid string) (storage.Format, error) {
	return d.callMounted(ctx, func() (storage.Format, error) { return d.files.Lookup(ctx, volid) })
}

// Attach implements storage.Driver.
func (d *Driver) Attach(ctx context.Context, volid string) (storage.Attachment, error) {
	return d.callMounted(ctx, func() (storage.Attachment, error) { return d.files.Attach(ctx, volid) })
}

// Detach implements storage.Driver. The mount belongs to the storage, not to a volume.
func (d *Driver) Detach(context.Context, string, time.Time) error { return nil }

// CheckUnused implements storage.UseChecker.
func (d *Driver) CheckUnused(ctx context.Context, volid string) error {
	return d.callMountedNoResult(ctx, func() error { return d.files.CheckUnused(ctx, volid) })
}

// SnapshotMaker implements storage.Snapshotter.
func (d *Driver) SnapshotMaker(ctx context.Context, volid string) (storage.Maker, error) {
	return d.callMounted(ctx, func() (storage.Maker, error) { return d.files.SnapshotMaker(ctx, volid) })
}

// Snapshots implements storage.Snapshotter.
func (d *Driver) Snapshots(ctx context.Context, volid string) ([]string, error) {
	return d.callMounted(ctx, func() ([]string, error) { return d.files.Snapshots(ctx, volid) })
}

// Snapshot implements storage.Snapshotter.
func (d *Driver) Snapshot(ctx context.Context, volid, name string) error {
	return d.callMountedNoResult(ctx, func() error { return d.files.Snapshot(ctx, volid, name) })
}

// DeleteSnapshot implements storage.Snapshotter.
func (d *Driver) DeleteSnapshot(ctx context.Context, volid, name string) error {
	return d.callMountedNoResult(ctx, func() error { return d.files.DeleteSnapshot(ctx, volid, name) })
}

// Rollback implements storage.Snapshotter.
func (d *Driver) Rollback(ctx context.Context, volid, name string) error {
	return d.callMountedNoResult(ctx, func() error { return d.files.Rollback(ctx, volid, name) })
}

// Resize implements storage.Resizer.
func (d *Driver) Resize(ctx context.Context, volid string, size int64, open bool) error {
	return d.callMountedNoResult(ctx, func() error { return d.files.Resize(ctx, volid, size, open) })
}

// MakeBase implements storage.Cloner.
func (d *Driver) MakeBase(ctx context.Context, volid string) (storage.Volume, error) {
	return d.callMounted(ctx, func() (storage.Volume, error) { return d.files.MakeBase(ctx, volid) })
}

// Clone implements storage.Cloner.
func (d *Driver) Clone(ctx context.Context, volid string, a storage.Allocation) (storage.Volume, error) {
	return d.callMounted(ctx, func() (storage.Volume, error) { return d.files.Clone(ctx, volid, a) })
}

// Source implements storage.Copier.
func (d *Driver) Source(ctx context.Context, volid, snapshot string) (src storage.Source, release func(), err error) {
	if err := d.Activate(ctx); err != nil {
		return src, nil, err
	}
	return d.files.Source(ctx, volid, snapshot)
}

// Copy implements storage.Copier.
func (d *Driver) Copy(ctx context.Context, a storage.Allocation, src storage.Source) (storage.Volume, error) {
	return d.callMounted(ctx, func() (storage.Volume, error) { return d.files.Copy(ctx, a, src) })
}

// Send implements storage.Sender.
func (d *Driver) Send(ctx context.Context, volid string, to io.Writer) error {
	return d.callMountedNoResult(ctx, func() error { return d.files.Send(ctx, volid, to) })
}

// Receive implements storage.Sender.
func (d *Driver) Receive(ctx context.Context, a storage.Allocation, from io.Reader) (storage.Volume, error) {
	return d.callMounted(ctx, func() (storage.Volume, error) { return d.files.Receive(ctx, a, from) })
}

// CheckFile implements storage.FileStore.
func (d *Driver) CheckFile(ctx context.Context, f storage.File) error {
	return d.callMountedNoResult(ctx, func() error { return d.files.CheckFile(ctx, f) })
}

// FileToImport implements storage.FileStore.
func (d *Driver) FileToImport(ctx context.Context, volid string) (string, error) {
	return d.callMounted(ctx, func() (string, error) { return d.files.FileToImport(ctx, volid) })
}

// ReceiveFile implements storage.FileStore.
func (d *Driver) ReceiveFile(ctx context.Context, f storage.File, r io.Reader) (storage.Volume, error) {
	return d.callMounted(ctx, func() (storage.Volume, error) { return d.files.ReceiveFile(ctx, f, r) })
}

// Snippet implements storage.SnippetStore.
func (d *Driver) Snippet(ctx context.Context, volid string) ([]byte, error) {
	return d.callMounted(ctx, func() ([]byte, error) { return d.files.Snippet(ctx, volid) })
}

// BackupDir implements storage.BackupHolder.
func (d *Driver) BackupDir(ctx context.Context) (string, error) {
	return d.callMounted(ctx, func() (string, error) { return d.files.BackupDir(ctx) })
}
