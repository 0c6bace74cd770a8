package image

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"sauh.dev/sauh/internal/lab/guest"
)

// commandLine turns off the hardening and the self-tests of the guest's kernel, which take a quarter of an emulated
// boot. The guest has no secrets.
const commandLine = "console=ttyS0,115200 quiet loglevel=3 panic=1 no_timer_check rdinit=/init mitigations=off " +
	"cryptomgr.notests rodata=off noreplace-smp init_on_alloc=0 nokaslr audit=0 lsm=capability " +
	"initcall_blacklist=jent_mod_init,load_system_certificate_list"

// loaderConfig makes the loader start the kernel at once.
const loaderConfig = "DEFAULT sauh\nPROMPT 0\nTIMEOUT 0\nLABEL sauh\n  LINUX /vmlinuz\n  INITRD /initrd\n  APPEND " +
	commandLine + "\n"

// mbrCode returns Syslinux's boot code that starts the active partition. Each distribution has its own place for it.
func mbrCode() (code []byte, err error) {
	for _, dir := range []string{"/usr/share/syslinux", "/usr/lib/syslinux/bios", "/usr/lib/syslinux/mbr"} {
		if code, err = os.ReadFile(dir + "/mbr.bin"); err == nil {
			break
		}
	}
	return code, err
}

const sector = 512

// writeDisk creates the raw image: a partition table, a boot partition with loader, kernel and initramfs, and an empty
// partition for the ledger (the write verification records).
func writeDisk(ctx context.Context, dir, disk string, vmlinuz, initrd []byte) error {
	code, err := mbrCode()
	if err != nil {
		return fmt.Errorf("%w: boot code is missing: install the package syslinux-common: %w", ErrMissing, err)
	}
	if err := writeTable(disk, code); err != nil {
		return err
	}
	if err := formatPartition(ctx, dir, disk); err != nil {
		return err
	}
	if _, err := run(ctx, dir, "syslinux", "--install", "--offset", strconv.Itoa(guest.BootOffset), disk); err != nil {
		return fmt.Errorf("install loader: %w", err)
	}
	return copyFiles(ctx, dir, disk, []file{
		{"syslinux.cfg", []byte(loaderConfig)}, {"vmlinuz", vmlinuz}, {"initrd", initrd},
	})
}

// formatPartition creates the FAT file system of the first partition. options are mformat's.
func formatPartition(ctx context.Context, dir, disk string, options ...string) error {
	args := []string{
		"-i", partition(disk), "-T", strconv.Itoa(guest.BootSize / sector), "-h", "64", "-s", "32",
		"-c", "64", "-H", strconv.Itoa(guest.BootOffset / sector), "-N", "5a554853",
	}
	if _, err := run(ctx, dir, "mformat", slices.Concat(args, options, []string{"::"})...); err != nil {
		return fmt.Errorf("format boot partition: %w", err)
	}
	return nil
}

// partition is the first partition of a disk in the notation of mtools.
func partition(disk string) string { return fmt.Sprintf("%s@@%d", disk, guest.BootOffset) }

// copyFiles writes files into the first partition, by way of dir.
func copyFiles(ctx context.Context, dir, disk string, files []file) error {
	for _, f := range files {
		path := filepath.Join(dir, f.name)
		if err := os.WriteFile(path, f.data, 0o644); err != nil {
			return fmt.Errorf("write %s: %w", f.name, err)
		}
		if err := os.Chtimes(path, time.Time{}, time.Unix(1<<30, 0)); err != nil {
			return fmt.Errorf("set timestamp of %s: %w", f.name, err)
		}
		if _, err := run(ctx, dir, "mcopy", "-m", "-i", partition(disk), path, "::"+f.name); err != nil {
			return fmt.Errorf("copy %s into boot partition: %w", f.name, err)
		}
	}
	return nil
}

// writeTable creates a sparse file with two partitions: an active FAT partition, and the ledger, without a file system.
func writeTable(disk string, code []byte) error {
	mbr := make([]byte, sector)
	copy(mbr[:440], code)
	entry(mbr[446:], 0x80, 0x0e, guest.BootOffset, guest.BootSize)
	entry(mbr[462:], 0, 0xda, guest.LedgerOffset, guest.LedgerSize)
	mbr[510], mbr[511] = 0x55, 0xaa
	f, err := os.Create(disk)
	if err != nil {
		return fmt.Errorf("create disk: %w", err)
	}
	_, err = f.Write(mbr)
	if err := errors.Join(err, f.Truncate(guest.DiskSize), f.Close()); err != nil {
		return fmt.Errorf("write partition table: %w", err)
	}
	return nil
}

// entry fills one partition table entry. The CHS addresses are set to the value that selects LBA.
func entry(b []byte, flag, kind byte, off, size int) {
	copy(b, []byte{flag, 0xfe, 0xff, 0xff, kind, 0xfe, 0xff, 0xff})
	binary.LittleEndian.PutUint32(b[8:], uint32(off/sector))
	binary.LittleEndian.PutUint32(b[12:], uint32(size/sector))
}
