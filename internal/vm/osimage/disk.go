package osimage

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"sauh.dev/sauh/internal/host/sys"
)

// formatVersion is part of every image's name. Increment it when the disk layout changes.
const formatVersion = "1"

// Disk layout: the boot loader, the EFI system partition, and the root partition, which is last so that it can grow.
const (
	sector    = 512
	mib       = 1 << 20
	efiStart  = 1 * mib
	rootStart = 9 * mib
	diskSize  = 2048 * mib
)

// writeDisk writes a bootable raw image of the system installed in root.
func writeDisk(ctx context.Context, disk, root, uuid string) error {
	grub := filepath.Join(root, "boot/grub")
	mbr, err := os.ReadFile(filepath.Join(grub, "boot.img"))
	if err != nil {
		return err
	}
	core, err := os.ReadFile(filepath.Join(grub, "core.img"))
	if err != nil {
		return err
	}
	start, err := firstMiB(mbr, core)
	if err != nil {
		return err
	}
	if err := os.WriteFile(disk, start, 0o600); err != nil {
		return err
	}
	if err := os.Truncate(disk, diskSize); err != nil {
		return err
	}
	efi := fmt.Sprintf("%s@@%d", disk, efiStart)
	for _, argv := range [][]string{
		{
			"mformat", "-i", efi, "-T", strconv.Itoa((rootStart - efiStart) / sector), "-h", "16", "-s", "63", "-v",
			"EFI", "::",
		},
		{"mmd", "-i", efi, "::/EFI", "::/EFI/BOOT"},
		{"mcopy", "-i", efi, filepath.Join(grub, "bootx64.efi"), "::/EFI/BOOT/BOOTX64.EFI"},
		{
			"mke2fs", "-q", "-t", "ext4", "-L", "root", "-U", uuid, "-d", root, "-E",
			"lazy_itable_init=1,offset=" + strconv.Itoa(rootStart),
			disk, strconv.Itoa((diskSize-rootStart)/1024) + "k",
		},
	} {
		if _, err := sys.Output(ctx, argv...); err != nil {
			return err
		}
	}
	return nil
}

// firstMiB returns GRUB's boot sector with the partition table, followed by core.img, where boot.img expects it.
func firstMiB(mbr, core []byte) ([]byte, error) {
	const codeSize, table = 440, 446
	if len(mbr) < codeSize || len(core) > efiStart-sector {
		return nil, errors.New("GRUB's boot.img or core.img has an unexpected size")
	}
	b := make([]byte, efiStart)
	copy(b, mbr[:codeSize])
	copy(b[sector:], core)
	entry := func(n int, flags, kind byte, from, to int) {
		e := b[table+16*n:]
		e[0], e[4] = flags, kind
		copy(e[1:], "\xfe\xff\xff") // no CHS address: use LBA
		copy(e[5:], "\xfe\xff\xff")
		binary.LittleEndian.PutUint32(e[8:], uint32(from/sector))
		binary.LittleEndian.PutUint32(e[12:], uint32((to-from)/sector))
	}
	entry(0, 0, 0xef, efiStart, rootStart)
	entry(1, 0x80, 0x83, rootStart, diskSize)
	b[510], b[511] = 0x55, 0xaa
	return b, nil
}
