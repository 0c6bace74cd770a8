package nfs

import (
	"context"
	"io"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/storage/nfs3"
)

// Send implements storage.Sender. The caller must know that the guest is stopped. The stream is compatible with package
// dir.
func (d *Direct) Send(ctx context.Context, volid string, to io.Writer) error {
	at, v, err := d.layout.PrepareSend(volid)
	if err != nil {
		return err
	}
	return d.withConn(ctx, func(f *nfs3.FS) error {
		file, err := f.Open(ctx, exportPath(at))
		if err != nil {
			return d.storageError(volid, err)
		}
		if v.Format == storage.QCOW2 {
			if h, _ := storage.ReadHeader(file); h.Backing != "" {
				return model.Invalidf("volid",
					"%s is a linked clone: convert it to a full copy with `sauh vm disk move` first", volid)
			}
		} else if snaps, err := rawSnapshots(ctx, f, at); err != nil || len(snaps) > 0 {
			if err == nil {
				err = model.Invalidf("volid", "%s has external snapshots: delete them first", volid)
			}
			return d.storageError(volid, err)
		}
		info, err := f.Stat(ctx, exportPath(at))
		if err == nil {
			err = dir.SendPieces(ctx, file, info.Size, to)
		}
		return d.storageError(volid, err)
	})
}

// Receive implements storage.Sender.
func (d *Direct) Receive(ctx context.Context, a storage.Allocation, from io.Reader) (storage.Volume, error) {
	a, err := d.layout.Normalize(a)
	if err != nil {
		return storage.Volume{}, err
	}
	return d.createVolume(ctx, a, func(part string) error {
		return d.withConn(ctx, func(f *nfs3.FS) error {
			to, err := f.Open(ctx, exportPath(part))
			if err != nil {
				return d.storageError("", err)
			}
			return dir.ReceivePieces(ctx, from, to, func(err error) error { return d.storageError("", err) })
		})
	})
}
