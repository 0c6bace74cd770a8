package daemons

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
)

// checkBlank refuses a device that holds something: a file system, a table of partitions, a part of a RAID, of LVM, of ZFS, or another OSD.
// It only reads. Data that begins and ends with no signature that wipefs knows is not seen.
func checkBlank(ctx context.Context, device string) error {
	out, err := sys.Output(ctx, "wipefs", "--noheadings", "--output", "TYPE", device)
	if err != nil {
		return fmt.Errorf("check %s for existing data: %w", device, err)
	}
	if found := strings.Fields(string(out)); len(found) > 0 {
		return fmt.Errorf("%s contains data (%s): use another device, or erase it with `wipefs --all %s` if the data is no longer needed",
			device, strings.Join(found, ", "), device)
	}
	return nil
}

// uuid is an OSD's own, which no other has; "" if its data is not there.
func (k *Keeper) uuid(d Daemon) string {
	text, _ := os.ReadFile(filepath.Join(d.dir(k.lib), "fsid"))
	return strings.TrimSpace(string(text))
}

// clear removes an OSD's file, or with wipe what tells that its device had data. After a boot the device's name may be another disk's: what does not say
// that it is this OSD's stays, and logf is told.
func (k *Keeper) clear(ctx context.Context, d Daemon, wipe bool, logf func(string, ...any)) error {
	path, err := filepath.EvalSymlinks(filepath.Join(d.dir(k.lib), "block"))
	var info os.FileInfo
	if err == nil {
		info, err = os.Stat(path)
	}
	file := err == nil && info.Mode().IsRegular()
	if !file && !wipe {
		return nil
	}
	if err == nil {
		err = holds(path, k.uuid(d))
	}
	switch {
	case err != nil:
		logf("WARN: nothing was erased because the data of %s was not found: %v", d.Name(), err)
		return nil
	case file:
		return os.Remove(path)
	}
	_, err = sys.Output(ctx, "wipefs", "--all", path)
	return err
}

// label is what Ceph writes at the beginning of an OSD's device or file, before the OSD's uuid.
const label = "bluestore block device\n"

// holds refuses what is not the device or the file of the OSD with this uuid.
func holds(path, uuid string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	if _, err := f.Seek(0, unix.SEEK_DATA); errors.Is(err, unix.ENXIO) {
		return nil // a file to which nothing was ever written: its creation broke off
	}
	begin := make([]byte, len(label)+len(uuid))
	if _, err := io.ReadFull(f, begin); err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
		return err
	}
	if uuid == "" || string(begin) != label+uuid {
		return fmt.Errorf("%s does not contain this OSD's data", path)
	}
	return nil
}
