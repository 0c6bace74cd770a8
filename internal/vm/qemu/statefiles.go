package qemu

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/tpmproxy"
)

// tpmMagic begins the state of swtpm.
const tpmMagic = "nilmptws"

// variablesMagic is the signature of a UEFI firmware volume.
const variablesMagic, variablesMagicAt = "_FVH", 40

// CheckState checks that a raw volume is blank or has the content expected for its key, tpmstate0 or efidisk0. It
// returns model.ErrInvalid for other content. The size is no indicator, because swtpm truncates its file to the length
// of the state.
func CheckState(ctx context.Context, key, volume, path string) (blank bool, err error) {
	head, err := storage.CallOrAbandon(ctx, func() ([]byte, error) {
		f, err := sys.OpenDisk(ctx, path, os.O_RDONLY)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		return io.ReadAll(io.LimitReader(f, TPMStateSize))
	}, func(cause error) error { return cause })
	switch {
	case err != nil:
		return false, err
	case len(bytes.TrimLeft(head, "\x00")) == 0:
		return true, nil
	case key != tpmState && !bytes.HasPrefix(head[min(variablesMagicAt, len(head)):], []byte(variablesMagic)):
		return false, model.Errorf(model.ErrInvalid,
			"%s contains other data than UEFI variables; use the right volume, or a new one", volume)
	case key != tpmState:
		return false, nil
	case !bytes.HasPrefix(head, []byte(tpmMagic)):
		return false, foreignStateError{
			model.Errorf(model.ErrInvalid, "%s contains other data than a TPM state, which the TPM would overwrite; "+
				"use the right volume, or a new one", volume),
		}
	case len(head) < min(tpmproxy.StateLength(head), TPMStateSize):
		return false, model.Errorf(model.ErrInvalid, "the TPM state in %s is truncated; copy it again", volume)
	}
	return false, nil
}

// foreignStateError marks data that is no TPM state at all.
type foreignStateError struct{ error }

func (e foreignStateError) Unwrap() error { return e.error }

// protectForeignData refuses a file with other data as the state of a TPM, which would replace and truncate it. A small
// block device is let through, because LVM volumes of the first release start with leftover data.
func protectForeignData(ctx context.Context, d Disk, state *os.File) error {
	const largestLeftover = 1 << 30 // more than an LVM extent
	if info, err := state.Stat(); err == nil && !info.Mode().IsRegular() {
		if size, err := state.Seek(0, io.SeekEnd); err != nil || size < largestLeftover {
			return err
		}
	}
	if _, err := CheckState(ctx, tpmState, d.Volume, d.Path); errors.As(err, &foreignStateError{}) {
		return model.Invalidf(tpmState, "%v", err)
	}
	return nil
}
