package storage

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"path/filepath"

	"sauh.dev/sauh/internal/core/model"
)

// CheckCopy examines a volume that was copied to its storage by hand. It returns model.ErrInvalid if the content has
// another format than the volume's name implies, or if a qcow2 image lacks a part. The volume may be in use.
func CheckCopy(ctx context.Context, volid string, src Source) error {
	if filepath.IsAbs(src.File) {
		_, err := CallOrAbandon(ctx, func() (struct{}, error) { return struct{}{}, checkHeader(ctx, volid, src) },
			func(cause error) error { return cause })
		if err != nil {
			return err
		}
	}
	if src.Format != QCOW2 {
		return nil
	}
	err := src.run(ctx, nil, nil, "qemu-img", "check", "-q", "-U", "-f", string(QCOW2), src.File)
	var failed *ToolError
	switch {
	case !errors.As(err, &failed):
		return err
	case failed.Code == exitLeakedClusters:
		return nil
	}
	return model.Errorf(model.ErrInvalid, "volume %s is incomplete or corrupt (%s); stop the guest and copy it again",
		volid, failed.Reason())
}

// SourceAt describes an image file or a block device that belongs to no storage, for [CheckCopy].
func SourceAt(ctx context.Context, path string, format Format) (Source, error) {
	return CallOrAbandon(ctx, func() (Source, error) {
		f, size, err := openDisk(ctx, path)
		if err != nil {
			return Source{}, err
		}
		defer f.Close()
		var header [32]byte // the virtual size is at the end of these bytes in qcow2
		if _, err := f.ReadAt(header[:], 0); err == nil && format == QCOW2 {
			size = int64(binary.BigEndian.Uint64(header[24:]))
		}
		return Source{File: path, Format: format, Size: size, Files: []string{path}}, nil
	}, func(cause error) error { return cause })
}

func checkHeader(ctx context.Context, volid string, src Source) error {
	f, size, err := openDisk(ctx, src.File)
	if err != nil {
		return err
	}
	defer f.Close()
	found, err := detectSignature(io.NewSectionReader(f, 0, size))
	switch {
	case err != nil:
		return &os.PathError{Op: "read", Path: src.File, Err: err}
	case found.format == string(src.Format), found.plausibleDisk && src.Format == Raw:
		return nil
	case found.format == "":
		return model.Errorf(model.ErrInvalid, "volume %s is %s", volid, found.description)
	}
	return model.Errorf(model.ErrInvalid, "volume %s must have format %s, but its content is %s; copy it again with "+
		"`qemu-img convert -f %[3]s -O %[2]s`", volid, src.Format, found.format)
}
