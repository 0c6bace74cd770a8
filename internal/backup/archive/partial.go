package archive

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// abandonedAfter is how long an unlocked file of another node must be unchanged before it counts as a leftover. It
// protects writers on file systems whose locks do not reach other nodes, and exceeds any plausible clock difference.
const abandonedAfter = time.Hour

var (
	partialPattern = regexp.MustCompile(`^\.(.+)\.([0-9a-f]{8})\.partial$`)
	// companionTempPattern matches the temporary names of sys.WritePublicFile.
	companionTempPattern = regexp.MustCompile(`^\..+\.(?:notes|protected|sauh|log)-[0-9]+$`)
)

func hostTag(host string) string { return fmt.Sprintf("%08x", crc32.ChecksumIEEE([]byte(host))) }

// partial is an archive that is being written. Its file is hidden, names its host, and is locked until it is closed.
type partial struct {
	dir  *directory
	name name
	file *os.File
}

// parsePartial returns the name that a partial archive was to get.
func parsePartial(file string) (n name, host string, ok bool) {
	match := partialPattern.FindStringSubmatch(file)
	if match == nil {
		return name{}, "", false
	}
	n, ok = parseName(namePrefix + match[1])
	return n, match[2], ok
}

// begin creates the partial archive for n. It fails if the name is in use with any extension.
func (d *directory) begin(n name) (*partial, error) {
	own := fmt.Sprintf(".%s.%s.partial", n.file, d.host)
	f, err := createLocked(d.join(own))
	if errors.Is(err, fs.ErrExist) {
		return nil, errExists(n)
	} else if err != nil {
		return nil, d.explain(err)
	}
	files, err := d.files()
	if err == nil && slices.ContainsFunc(files, func(file string) bool {
		return file != own && hasStem(file, n.stem)
	}) {
		err = errExists(n)
	}
	if err != nil {
		_ = d.remove(own) // if this fails, Maintain removes the file
		f.Close()
		return nil, err
	}
	return &partial{dir: d, name: n, file: f}, nil
}

func errExists(n name) error {
	return model.Errorf(model.ErrExists, "backup %s already exists; retry in a second", n.stem)
}

// hasStem reports whether file is a complete or a partial archive with that stem.
func hasStem(file, stem string) bool {
	n, ok := parseName(namePrefix + file)
	if !ok {
		n, _, ok = parsePartial(file)
	}
	return ok && n.stem == stem
}

// createLocked creates and locks a file. It retries if a concurrent sweep removes the file before it is locked.
func createLocked(path string) (*os.File, error) {
	const attempts = 3
	for range attempts {
		f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return nil, err
		}
		// If locks are not supported, the file's age protects it.
		_ = unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLKW, &unix.Flock_t{Type: unix.F_WRLCK})
		if isAt(f, path) {
			return f, nil
		}
		f.Close()
	}
	return nil, fmt.Errorf("create %s: another process keeps removing it", path)
}

func isAt(f *os.File, path string) bool {
	open, openErr := f.Stat()
	named, namedErr := os.Lstat(path)
	return openErr == nil && namedErr == nil && os.SameFile(open, named)
}

// commit renames the archive to its final name. Its data and companion files must already be durable.
func (p *partial) commit() error {
	from, to := p.file.Name(), p.dir.join(p.name.file)
	err := unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, unix.RENAME_NOREPLACE)
	if errors.Is(err, unix.EINVAL) { // NFS does not support the flag; begin has reserved the name
		err = unix.Rename(from, to)
	}
	if errors.Is(err, fs.ErrExist) {
		return errExists(p.name)
	} else if err != nil {
		return p.dir.explain(&os.LinkError{Op: "rename", Old: from, New: to, Err: err})
	}
	if err := p.dir.sync(); err != nil {
		_ = os.Remove(to) // a backup that has failed is not listed
		return err
	}
	return nil
}

// discard removes the companion files that were written for the partial archive, and then the archive.
func (p *partial) discard() error {
	if complete, err := p.dir.exists(p.name.file); err != nil {
		return err
	} else if !complete {
		if err := p.dir.removeCompanions(p.name); err != nil {
			return err
		}
	}
	if err := os.Remove(p.file.Name()); !isAbsent(err) {
		return p.dir.explain(err)
	}
	return nil
}

// Maintain removes the leftovers of interrupted operations.
func (d *directory) Maintain(ctx context.Context) error {
	files, err := d.files()
	if err != nil {
		return err
	}
	for _, file := range files {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if n, host, ok := parsePartial(file); ok {
			err = errors.Join(err, d.sweep(ctx, file, n, host))
		} else if isStray(file, files) && d.isAbandoned(file) {
			err = errors.Join(err, d.remove(file))
		}
	}
	return err
}

// isStray reports whether file is the temporary file of a companion, or the record of an archive that is gone, perhaps
// because Proxmox VE has removed it. files is sorted.
func isStray(file string, files []string) bool {
	archive, isRecord := strings.CutSuffix(file, recordSuffix)
	if _, ok := parseName(namePrefix + archive); ok && isRecord {
		_, found := slices.BinarySearch(files, archive)
		return !found
	}
	return companionTempPattern.MatchString(file)
}

func (d *directory) isAbandoned(file string) bool {
	stat, err := os.Lstat(d.join(file))
	return err == nil && time.Since(stat.ModTime()) > abandonedAfter
}

// sweep removes a partial archive unless its writer may still be running.
func (d *directory) sweep(ctx context.Context, file string, n name, host string) error {
	abandoned := d.isAbandoned(file)
	if host != d.host && !abandoned {
		return nil
	}
	f, err := os.OpenFile(d.join(file), os.O_RDWR|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if isAbsent(err) {
		return nil
	} else if err != nil {
		return d.explain(err)
	}
	defer f.Close()
	err = sys.TryLockRange(f, 0, 0)
	locked := errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.EACCES)
	if locked || err != nil && !abandoned || !isAt(f, f.Name()) {
		return nil
	}
	backup.Logf(ctx, "removing the incomplete archive of the interrupted backup %s", n.file)
	return (&partial{dir: d, name: n, file: f}).discard()
}
