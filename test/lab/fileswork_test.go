//go:build room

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

// measured is the file with which filesHere works.
const measured = "/etc/sauh/cluster/measured"

// marks is how many changes one node makes for another to see.
const marks = 300

// filesHere runs in a node and works with the configuration's files there. It prints one duration for each time that it did so.
func filesHere(what, peer string) int {
	took, err := work(what, peer)
	if err == nil {
		err = json.NewEncoder(os.Stdout).Encode(took)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

func work(what, peer string) ([]time.Duration, error) {
	text := bytes.Repeat([]byte("# 16 characters\n"), 64)
	switch what {
	case "fdatasync": // as the store does with its log
		fd, err := unix.Open("/var/lib/sauh/measured", unix.O_RDWR|unix.O_CREAT|unix.O_CLOEXEC, 0o600)
		if err != nil {
			return nil, err
		}
		defer unix.Close(fd)
		return times(1000, func() error {
			_, err := unix.Pwrite(fd, text, 0)
			return errors.Join(err, unix.Fdatasync(fd))
		})
	case "connect":
		return times(200, func() error {
			c, err := net.Dial("tcp", peer)
			if err != nil {
				return err
			}
			return c.Close()
		})
	case "write":
		return times(1000, func() error { return put(measured, text) })
	case "rename":
		const other = "/etc/sauh/cluster/.measured.tmp"
		return times(1000, func() error { return errors.Join(put(other, text), unix.Rename(other, measured)) })
	case "read":
		return times(5000, func() error { _, err := get(measured); return err })
	case "floor":
		return floor()
	case "still":
		return nil, serveStill(peer, text)
	case "eight":
		return eight(text)
	case "mark":
		return mark()
	case "follow":
		return follow()
	case "refused":
		return refused(text)
	}
	return nil, fmt.Errorf("no such work: %s", what)
}

// floor is what a read costs of a file system that knows one file and does nothing but hand it out. It is served by a process of its own, as the agent is one.
func floor() (took []time.Duration, err error) {
	const dir = "/run/still"
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	server := exec.Command("/proc/self/exe", "files", "still", dir) // it ends when it is unmounted
	if err := server.Start(); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, unix.Unmount(dir, unix.MNT_DETACH), server.Wait()) }()
	for end := time.Now().Add(patience); ; time.Sleep(10 * time.Millisecond) {
		if _, err := get(dir + "/file"); err == nil {
			break
		} else if time.Now().After(end) {
			return nil, err
		}
	}
	return times(5000, func() error { _, err := get(dir + "/file"); return err })
}

// still is a file that never changes.
type still struct {
	fs.Inode
	text []byte
}

// Open implements fs.NodeOpener; the kernel keeps nothing of the file, as of the configuration's.
func (*still) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return nil, fuse.FOPEN_DIRECT_IO | fuse.FOPEN_NOFLUSH, 0
}

// Read implements fs.NodeReader.
func (s *still) Read(_ context.Context, _ fs.FileHandle, dest []byte, off int64) (fuse.ReadResult, syscall.Errno) {
	return fuse.ReadResultData(dest[:copy(dest, s.text[min(off, int64(len(s.text))):])]), 0
}

func serveStill(dir string, text []byte) error {
	root, second := &fs.Inode{}, time.Second
	server, err := fs.Mount(dir, root, &fs.Options{
		MountOptions: fuse.MountOptions{DirectMountStrict: true, DisableXAttrs: true}, EntryTimeout: &second,
		OnAdd: func(ctx context.Context) {
			root.AddChild("file", root.NewPersistentInode(ctx, &still{text: text}, fs.StableAttr{}), false)
		},
	})
	if err == nil {
		server.Wait()
	}
	return err
}

func times(n int, f func() error) (took []time.Duration, err error) {
	for range n {
		begin := time.Now()
		if err := f(); err != nil {
			return nil, err
		}
		took = append(took, time.Since(begin))
	}
	return took, nil
}

// put writes a file by plain system calls: package os makes more of them.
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

// eight writers, each with a file of its own, write 500 times. The one duration is the mean time from one write to the next.
func eight(text []byte) ([]time.Duration, error) {
	const writers, each = 8, 500
	errs := make([]error, writers)
	var wg sync.WaitGroup
	begin := time.Now()
	for i := range writers {
		wg.Go(func() { _, errs[i] = times(each, func() error { return put(measured+strconv.Itoa(i), text) }) })
	}
	wg.Wait()
	return []time.Duration{time.Since(begin) / (writers * each)}, errors.Join(errs...)
}

// mark writes numbers and says at which moments the writes returned, since the epoch.
func mark() (at []time.Duration, err error) {
	for i := range marks {
		if err := put(measured, []byte(strconv.Itoa(i+1))); err != nil {
			return nil, err
		}
		at = append(at, time.Duration(time.Now().UnixNano()))
		time.Sleep(10 * time.Millisecond)
	}
	return at, nil
}

// follow says at which moments it saw what mark writes on another node.
func follow() (at []time.Duration, err error) {
	for end := time.Now().Add(patience); len(at) < marks; time.Sleep(100 * time.Microsecond) {
		text, err := get(measured)
		if err != nil || time.Now().After(end) {
			return nil, errors.Join(err, fmt.Errorf("%d of %d changes were seen", len(at), marks))
		}
		now := time.Duration(time.Now().UnixNano())
		for n, _ := strconv.Atoi(text); len(at) < n; { // what is no number was there before
			at = append(at, now)
		}
	}
	return at, nil
}

// refused writes until that is refused for want of a quorum, and says how long each write took.
func refused(text []byte) (took []time.Duration, err error) {
	for end := time.Now().Add(patience); time.Now().Before(end); {
		begin := time.Now()
		err := put(measured, text)
		took = append(took, time.Since(begin))
		if errors.Is(err, unix.EROFS) {
			return took, nil
		}
		if err != nil {
			return nil, err
		}
	}
	return nil, errors.New("every write was taken")
}
