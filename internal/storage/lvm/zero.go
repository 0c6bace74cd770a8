package lvm

import (
	"bytes"
	"context"
	"errors"
	"os"
	"strings"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// This file keeps the data of deleted volumes out of new ones.

// zeroFlagIndex is the position in lv_attr that is 'z' for a thin pool that zeroes new blocks.
const zeroFlagIndex = 7

// checkSpaceAndEnableZeroing is called before a volume is created or enlarged. Without zeroing in a thin pool, a guest
// that writes a part of a block can read what another volume left in the rest.
func (d *Driver) checkSpaceAndEnableZeroing(ctx context.Context, g volumeGroup, need int64) error {
	if err := d.checkSpace(g, need); err != nil || !g.zeroingOff {
		return err
	}
	err := d.lvm(ctx, "lvchange", "--zero", "y", d.fullName(d.cfg.ThinPool))
	if err == nil {
		return nil
	}
	if now, readErr := d.readGroup(ctx); readErr == nil && !now.zeroingOff { // LVM fails if another call was faster
		return nil
	}
	return err
}

// zeroFrom zeroes a thick volume from an offset, or a little before it, to its end.
func (d *Driver) zeroFrom(ctx context.Context, name string, from, size int64) error {
	if from >= size {
		return nil
	}
	f, err := os.OpenFile(d.path(name), os.O_WRONLY, 0)
	if err != nil {
		return d.storageError(err)
	}
	defer f.Close()
	const sector = 4 * units.KiB // the largest in use
	return d.storageError(zero(ctx, f, from/sector*sector, size))
}

// zero overwrites a range of a device with zeroes.
func zero(ctx context.Context, f *os.File, from, to int64) error {
	for at := from; at < to; at += wipeStep {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		n := min(wipeStep, to-at)
		if err := sys.ZeroRange(f, at, n); err != nil {
			return err
		}
		storage.Progress(ctx, at+n-from, to-from)
	}
	return f.Sync()
}

// growZeroed enlarges a thick volume. The new extents are zeroed as a temporary volume and then handed over, so the
// volume never contains old data, not even after a crash.
func (d *Driver) growZeroed(ctx context.Context, v logicalVolume, size int64) error {
	for attempt := 1; ; attempt++ {
		extents, err := d.zeroedExtents(ctx, size-v.Size)
		if err != nil {
			return err
		}
		err = d.lvm(ctx,
			append([]string{"lvextend", "--yes", "--size", inBytes(size), d.fullName(v.Name)}, extents...)...)
		if attempt == 3 || !errors.Is(err, storage.ErrNoSpace) { // a new volume may have taken the extents
			return err
		}
	}
}

// zeroedExtents zeroes free extents and returns them as "PV:FIRST-LAST".
func (d *Driver) zeroedExtents(ctx context.Context, size int64) ([]string, error) {
	part, err := storage.TempName()
	if err != nil {
		return nil, d.storageError(err)
	}
	if err := d.create(ctx, part, size); err != nil {
		return nil, err
	}
	var out bytes.Buffer
	if err = d.zeroFrom(ctx, part, 0, size); err == nil {
		err = d.storageError(storage.Run(ctx, nil, &out, "lvs", "--noheadings", "-o", "seg_pe_ranges",
			d.fullName(part)))
	}
	extents := strings.Fields(out.String())
	if err == nil && len(extents) == 0 { // lvextend would then choose any
		err = d.storageError(errors.New("`lvs` reports no extents for " + part))
	}
	return extents, errors.Join(err, d.removeIfExists(ctx, part))
}
