//go:build lab

package labtest

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// measuredFile is the file that runFileWorkload uses.
const measuredFile = "/etc/sauh/cluster/measured"

// markCount is the number of changes that one node writes and another observes.
const markCount = 300

// runFileWorkload runs on a node and exercises the cluster file system. It prints one duration per operation.
func runFileWorkload(what, peer string) int {
	took, err := measureFileOperation(what, peer)
	if err == nil {
		err = json.NewEncoder(os.Stdout).Encode(took)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

func measureFileOperation(what, peer string) ([]time.Duration, error) {
	text := bytes.Repeat([]byte("# 16 characters\n"), 64)
	switch what {
	case "fdatasync": // as the store does with its log
		fd, err := unix.Open("/var/lib/sauh/measured", unix.O_RDWR|unix.O_CREAT|unix.O_CLOEXEC, 0o600)
		if err != nil {
			return nil, err
		}
		defer unix.Close(fd)
		return timeRepeated(1000, func() error {
			_, err := unix.Pwrite(fd, text, 0)
			return errors.Join(err, unix.Fdatasync(fd))
		})
	case "connect":
		return timeRepeated(200, func() error {
			c, err := net.Dial("tcp", peer)
			if err != nil {
				return err
			}
			return c.Close()
		})
	case "write":
		return timeRepeated(1000, func() error { return put(measuredFile, text) })
	case "rename":
		const other = "/etc/sauh/cluster/.measured.tmp"
		return timeRepeated(1000, func() error {
			return errors.Join(put(other, text), unix.Rename(other, measuredFile))
		})
	case "read":
		return timeRepeated(5000, func() error { _, err := get(measuredFile); return err })
	case "floor":
		return baselineReads()
	case "still":
		return nil, serveStaticFile(peer, text)
	case "eight":
		return eightWriters(text)
	case "mark":
		return writeMarks()
	case "follow":
		return watchMarks()
	case "refused":
		return writeUntilRefused(text)
	}
	return nil, fmt.Errorf("unknown workload: %s", what)
}

// baselineReads times reads from a minimal FUSE file system with one static file. A separate process serves it, as the
// agent does.
func baselineReads() (took []time.Duration, err error) {
	const dir = "/run/still"
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	server := exec.Command("/proc/self/exe", "files", "still", dir) // exits on unmount
	if err := server.Start(); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, unix.Unmount(dir, unix.MNT_DETACH), server.Wait()) }()
	for end := time.Now().Add(waitTimeout); ; time.Sleep(10 * time.Millisecond) {
		if _, err := get(dir + "/file"); err == nil {
			break
		} else if time.Now().After(end) {
			return nil, err
		}
	}
	return timeRepeated(5000, func() error { _, err := get(dir + "/file"); return err })
}

// staticFile is a file that never changes.
type staticFile struct {
	fs.Inode
	text []byte
}

// Open implements fs.NodeOpener. As in the cluster file system, the kernel caches nothing.
func (*staticFile) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return nil, fuse.FOPEN_DIRECT_IO | fuse.FOPEN_NOFLUSH, 0
}

// Read implements fs.NodeReader.
func (s *staticFile) Read(_ context.Context, _ fs.FileHandle, dest []byte, off int64) (fuse.ReadResult, syscall.Errno) {
	return fuse.ReadResultData(dest[:copy(dest, s.text[min(off, int64(len(s.text))):])]), 0
}

func serveStaticFile(dir string, text []byte) error {
	root, second := &fs.Inode{}, time.Second
	server, err := fs.Mount(dir, root, &fs.Options{
		DirectMountStrict: true, DisableXAttrs: true, EntryTimeout: &second,
		OnAdd: func(ctx context.Context) {
			root.AddChild("file", root.NewPersistentInode(ctx, &staticFile{text: text}, fs.StableAttr{}), false)
		},
	})
	if err == nil {
		server.Wait()
	}
	return err
}

func timeRepeated(n int, f func() error) (took []time.Duration, err error) {
	for range n {
		begin := time.Now()
		if err := f(); err != nil {
			return nil, err
		}
		took = append(took, time.Since(begin))
	}
	return took, nil
}

// put writes a file with raw system calls, because package os adds others.
func put(path string, text []byte) error {
	fd, err := unix.Open(path, unix.O_WRONLY|unix.O_CREAT|unix.O_TRUNC|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return err
	}
	_, err = unix.Write(fd, text)
	return errors.Join(err, unix.Close(fd))
}

func get(path string) (string, error) {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", err
	}
	buf := make([]byte, 4096)
	n, err := unix.Read(fd, buf)
	return string(buf[:max(0, n)]), errors.Join(err, unix.Close(fd))
}

// eightWriters runs eight writers with one file each for 500 writes. It returns the mean time between writes.
func eightWriters(text []byte) ([]time.Duration, error) {
	const writers, each = 8, 500
	errs := make([]error, writers)
	var wg sync.WaitGroup
	begin := time.Now()
	for i := range writers {
		wg.Go(func() {
			_, errs[i] = timeRepeated(each, func() error { return put(measuredFile+strconv.Itoa(i), text) })
		})
	}
	wg.Wait()
	return []time.Duration{time.Since(begin) / (writers * each)}, errors.Join(errs...)
}

// writeMarks writes consecutive numbers and returns the Unix time at which each write returned.
func writeMarks() (at []time.Duration, err error) {
	for i := range markCount {
		if err := put(measuredFile, []byte(strconv.Itoa(i+1))); err != nil {
			return nil, err
		}
		at = append(at, time.Duration(time.Now().UnixNano()))
		time.Sleep(10 * time.Millisecond)
	}
	return at, nil
}

// watchMarks returns the times at which it saw the numbers that writeMarks writes on another node.
func watchMarks() (at []time.Duration, err error) {
	for end := time.Now().Add(waitTimeout); len(at) < markCount; time.Sleep(100 * time.Microsecond) {
		text, err := get(measuredFile)
		if err != nil || time.Now().After(end) {
			return nil, errors.Join(err, fmt.Errorf("%d of %d changes were seen", len(at), markCount))
		}
		now := time.Duration(time.Now().UnixNano())
		for n, _ := strconv.Atoi(text); len(at) < n; { // non-numeric content predates writeMarks
			at = append(at, now)
		}
	}
	return at, nil
}

// writeUntilRefused writes until that fails for lack of quorum, and returns the duration of each write.
func writeUntilRefused(text []byte) (took []time.Duration, err error) {
	for end := time.Now().Add(waitTimeout); time.Now().Before(end); {
		begin := time.Now()
		err := put(measuredFile, text)
		took = append(took, time.Since(begin))
		if errors.Is(err, unix.EROFS) {
			return took, nil
		}
		if err != nil {
			return nil, err
		}
	}
	return nil, errors.New("every write was accepted")
}
