package nfs

import (
	"context"
	"io"

	"sauh.dev/sauh/internal/storage"
)

// SnippetPath returns the path of a snippet below the mount point.
func (d *Driver) SnippetPath(volid string) (string, error) { return d.files.SnippetPath(volid) }

// ListSnippets is dir.Driver.ListSnippets on the mounted export.
func (d *Driver) ListSnippets(ctx context.Context) ([]storage.Volume, error) {
	return d.callMounted(ctx, func() ([]storage.Volume, error) { return d.files.ListSnippets(ctx) })
}

// CheckSnippet is dir.Driver.CheckSnippet on the mounted export.
func (d *Driver) CheckSnippet(ctx context.Context, f storage.File) error {
	return d.callMountedNoResult(ctx, func() error { return d.files.CheckSnippet(ctx, f) })
}

// ReceiveSnippet is dir.Driver.ReceiveSnippet on the mounted export.
func (d *Driver) ReceiveSnippet(ctx context.Context, f storage.File, r io.Reader) (storage.Volume, error) {
	return d.callMounted(ctx, func() (storage.Volume, error) { return d.files.ReceiveSnippet(ctx, f, r) })
}

// DeleteSnippet is dir.Driver.DeleteSnippet on the mounted export.
func (d *Driver) DeleteSnippet(ctx context.Context, volid string) error {
	return d.callMountedNoResult(ctx, func() error { return d.files.DeleteSnippet(ctx, volid) })
}
