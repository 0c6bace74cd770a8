package guestfs

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"path"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/backup"
)

// status is what guestfish prints of a file's struct stat. It is zero for a file that cannot be examined.
type status struct{ mode, uid, gid, device, size, modified int64 }

// parseStatuses reads the output of lstatns and lstatnslist.
func parseStatuses(text string) (all []status) {
	var s status
	for line := range strings.Lines(text) {
		field, number, _ := strings.Cut(strings.TrimSpace(line), ": ")
		value, _ := strconv.ParseInt(number, 10, 64) // other lines are ignored below
		switch field {
		case "st_mode":
			s.mode = value
		case "st_uid":
			s.uid = value
		case "st_gid":
			s.gid = value
		case "st_rdev":
			s.device = value
		case "st_size":
			s.size = value
		case "st_mtime_sec": // the last of these fields
			s.modified = value
			all = append(all, s)
		}
	}
	return all
}

func (a *appliance) statuses(ctx context.Context, want int, argv ...string) ([]status, error) {
	out, err := a.text(ctx, argv...)
	all := parseStatuses(out)
	if err == nil && len(all) != want {
		err = fmt.Errorf("the appliance has described %d files instead of %d", len(all), want)
	}
	return all, err
}

func (a *appliance) lstat(ctx context.Context, name string) (status, error) {
	all, err := a.statuses(ctx, 1, "lstatns", name)
	if err != nil {
		return status{}, err
	}
	return all[0], nil
}

// describe returns the entries for names in dir, with as few commands as possible.
func (a *appliance) describe(ctx context.Context, dir string, names []string) (entries []backup.Entry, err error) {
	for len(names) > 0 {
		// The syntax of guestfish's lists cannot express all names with quotes and backslashes.
		count, list, space := 0, "", maxLine-len(quote(dir))-len("-lstatnslist  ")
		for ; count < len(names) && !strings.ContainsAny(names[count], `'\`); count++ {
			item := "'" + names[count] + "' "
			if space -= len(quote(item)); space < 0 {
				break
			}
			list += item
		}
		batch := make([]status, 1)
		if count > 0 {
			batch, err = a.statuses(ctx, count, "lstatnslist", dir, list)
		} else if batch[0], err = a.lstat(ctx, path.Join(dir, names[0])); errors.As(err, new(commandError)) {
			err = nil // as with lstatnslist, a file that cannot be examined is still listed
		}
		if err != nil {
			return nil, err
		}
		for i, s := range batch {
			entries = append(entries, s.entry(names[i]))
		}
		names = names[len(batch):]
	}
	return entries, nil
}

// kind returns the file's type, and its type flag in tar, which is 0 for a socket.
func (s status) kind() (backup.EntryType, byte) {
	switch s.mode & unix.S_IFMT {
	case unix.S_IFDIR:
		return backup.Directory, tar.TypeDir
	case unix.S_IFLNK:
		return backup.Symlink, tar.TypeSymlink
	case unix.S_IFBLK:
		return backup.BlockDevice, tar.TypeBlock
	case unix.S_IFCHR:
		return backup.CharDevice, tar.TypeChar
	case unix.S_IFIFO:
		return backup.NamedPipe, tar.TypeFifo
	case unix.S_IFSOCK:
		return backup.Socket, 0
	}
	return backup.RegularFile, tar.TypeReg
}

func (s status) entry(name string) backup.Entry {
	e := backup.Entry{Name: name, Modified: s.modified}
	if e.Type, _ = s.kind(); e.Type == backup.RegularFile {
		e.Size = s.size
	}
	return e
}

func (s status) header(name string) *tar.Header {
	_, flag := s.kind()
	return &tar.Header{
		Typeflag: flag, Name: name, Mode: s.mode & 0o7777, Uid: int(s.uid), Gid: int(s.gid), Size: s.size,
		ModTime:  time.Unix(s.modified, 0),
		Devmajor: int64(unix.Major(uint64(s.device))), Devminor: int64(unix.Minor(uint64(s.device))),
	}
}
