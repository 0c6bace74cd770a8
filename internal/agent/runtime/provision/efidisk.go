package provision

import (
	"context"
	"os"
	"path/filepath"

	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

// A blank volume is treated as a 4m EFI disk only if its size is in this range: from the size of the UEFI variables to
// a generous rounding of it.
const minEFIDisk, maxEFIDisk = 528 * units.KiB, 8 * units.MiB

// withEFIType gives efitype=4m to an EFI disk without a type whose volume is still blank. Scripts allocate such a
// volume and attach it, and the default type, 2m, needs firmware that Debian 13 does not have.
func withEFIType(ctx context.Context, drv storage.Driver, d pveconf.Disk) pveconf.Disk {
	if _, typed := d.Props.Get("efitype"); d.Key == "efidisk0" && !typed && isBlankEFIDisk(ctx, drv, d.Volume) {
		d.Props = d.Props.Set("efitype", "4m")
	}
	return d
}

// isBlankEFIDisk reports false if the volume cannot be read.
func isBlankEFIDisk(ctx context.Context, drv storage.Driver, volume string) bool {
	copier, ok := drv.(storage.Copier)
	if !ok {
		return false
	}
	src, release, err := copier.Source(ctx, volume, "")
	if err != nil {
		return false
	}
	defer release()
	if src.Size < minEFIDisk || src.Size > maxEFIDisk {
		return false
	}
	image, err := drv.Attach(ctx, volume)
	if err != nil {
		return false
	}
	dir, err := os.MkdirTemp("", "sauh-efidisk")
	if err != nil {
		return false
	}
	defer func() { _ = os.RemoveAll(dir) }()
	content, err := qemu.ReadImage(ctx, image.Path, image.Format, filepath.Join(dir, "content"))
	return err == nil && len(content) == 0 // ReadImage omits trailing zeroes
}
