package daemons

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/sys"
)

// checkBlank rejects a device that holds a file system, a partition table, a RAID, LVM or ZFS member, or another OSD.
// It only reads, and only detects the signatures that wipefs knows.
func checkBlank(ctx context.Context, device string) error {
	out, err := sys.Output(ctx, "wipefs", "--noheadings", "--output", "TYPE", device)
	if err != nil {
		return fmt.Errorf("check %s for existing data: %w", device, err)
	}
	if found := strings.Fields(string(out)); len(found) > 0 {
		return fmt.Errorf("%s contains data (%s): use another device, or erase it with `wipefs --all %s` if the data "+
			"is no longer needed",
			device, strings.Join(found, ", "), device)
	}
	return nil
}

// uuid returns an OSD's UUID, or "" if its data directory is missing.
func (k *Supervisor) uuid(d Daemon) string {
	text, _ := os.ReadFile(filepath.Join(d.dir(k.lib), "fsid"))
	return strings.TrimSpace(string(text))
}

// eraseOSD removes an OSD's file or, with wipe, the signatures on its device. After a reboot, the device name may
// belong to another disk, so a device without this OSD's label is left alone and reported to logf.
func (k *Supervisor) eraseOSD(ctx context.Context, d Daemon, wipe bool, logf func(string, ...any)) error {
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
		err = checkLabel(path, k.uuid(d))
	}
	switch {
	case err != nil:
		logf("WARN: nothing was erased because the data of %s was not found: %v", d.Name(), err)
		return nil
	case file:
		return os.Remove(path)
	}
	if err := eraseLabelCopies(path); err != nil { // first, because a retry recognizes the device by its first label
		return err
	}
	_, err = sys.Output(ctx, "wipefs", "--all", path)
	return err
}

// labelSize is the size of the block that contains a label.
const labelSize = 4096

// eraseLabelCopies erases the copies of an OSD's label that Ceph 19 and later keep. wipefs misses them, and a new OSD
// does not start on a device that has those of another.
func eraseLabelCopies(path string) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	for _, offset := range []int64{units.GiB, 10 * units.GiB, 100 * units.GiB, 1000 * units.GiB} {
		found := make([]byte, len(label))
		_, err := f.ReadAt(found, offset)
		if errors.Is(err, io.EOF) {
			break
		}
		if err == nil && string(found) == label {
			_, err = f.WriteAt(make([]byte, labelSize), offset)
		}
		if err != nil {
			return fmt.Errorf("erase the labels of an earlier OSD: %w", err)
		}
	}
	return f.Sync()
}

// kernelName matches the names that the kernel assigns to disks and partitions in the order in which it finds them.
var kernelName = regexp.MustCompile(`^((sd|vd|xvd)[a-z]+\d*|nvme\d+n\d+(p\d+)?)$`)

// relink finds the disk of an OSD that is linked by its kernel name, because the disk has no serial number. After a
// boot, that name may belong to another disk, which must not be given to Ceph's user.
func (k *Supervisor) relink(d Daemon) error {
	link := filepath.Join(d.dir(k.lib), "block")
	old, _ := os.Readlink(link) // without a link, the daemon reports what is missing
	if filepath.Dir(old) != k.dev || !kernelName.MatchString(filepath.Base(old)) || checkLabel(old, k.uuid(d)) == nil {
		return nil
	}
	entries, err := os.ReadDir(k.dev)
	if err != nil {
		return err
	}
	var found []string
	for _, e := range entries {
		if path := filepath.Join(k.dev, e.Name()); kernelName.MatchString(e.Name()) &&
			checkLabel(path, k.uuid(d)) == nil {
			found = append(found, path)
		}
	}
	if len(found) != 1 {
		return fmt.Errorf("%s no longer contains the data of %s, and %d other disks do: attach its disk and detach "+
			"any copies",
			old, d.Name(), len(found))
	}
	_ = os.Remove(link + ".new") // left by a crash
	if err := os.Symlink(found[0], link+".new"); err != nil {
		return err
	}
	return os.Rename(link+".new", link)
}

// label is what Ceph writes at the beginning of an OSD's device or file, before the OSD's uuid.
const label = "bluestore block device\n"

// checkLabel returns an error unless path is the device or file of the OSD with this UUID.
func checkLabel(path, uuid string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if _, err := f.Seek(0, unix.SEEK_DATA); errors.Is(err, unix.ENXIO) && info.Mode().IsRegular() {
		return nil // never written: its creation was interrupted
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
