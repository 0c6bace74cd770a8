package integrity

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// FileName is the only name of a regular file that the guest accepts as a device. It creates the file, sparse.
	FileName = "integrity.img"
	// ContainerFile is that file on the root file system of the lab's test container.
	ContainerFile = "/var/lib/probe/" + FileName
)

// device is a disk or a file, opened for one connection.
type device struct {
	file    *os.File
	isDisk  bool
	blocks  int64
	buffer  []byte // page-aligned for O_DIRECT
	scratch [BlockSize]byte
}

func openDevice(path string, size int64) (*device, error) {
	flags := os.O_RDWR
	isDisk, _ := filepath.Match("/dev/[sv]d[a-z]", path) // the pattern is valid
	if filepath.Base(path) == FileName {
		flags |= os.O_CREATE
	} else if !isDisk {
		return nil, fmt.Errorf("device %q: use /dev/vdX, /dev/sdX or a file named %s", path, FileName)
	}
	f, err := os.OpenFile(path, flags|unix.O_DIRECT, 0o600)
	if errors.Is(err, unix.EINVAL) && !isDisk { // the file system has no direct I/O
		f, err = os.OpenFile(path, flags, 0o600)
	}
	if err != nil {
		return nil, err
	}
	d := &device{file: f, isDisk: isDisk, blocks: size / BlockSize}
	if err = d.require(size); err == nil {
		d.buffer, err = unix.Mmap(-1, 0, maxBlocks*BlockSize, unix.PROT_READ|unix.PROT_WRITE,
			unix.MAP_PRIVATE|unix.MAP_ANON)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return d, nil
}

// require checks the size of a disk, or extends a file.
func (d *device) require(size int64) error {
	has, err := d.file.Seek(0, io.SeekEnd)
	if err != nil || has >= size {
		return err
	}
	if d.isDisk {
		return fmt.Errorf("the disk has %d bytes, but the workload needs %d: use a larger disk", has, size)
	}
	dir, err := os.Open(filepath.Dir(d.file.Name()))
	if err != nil {
		return err
	}
	return errors.Join(d.file.Truncate(size), d.file.Sync(), dir.Sync(), dir.Close())
}

func (d *device) close() {
	_ = unix.Munmap(d.buffer)
	_ = d.file.Close()
}

func (d *device) execute(r request) (before []content, err error) {
	if r.Block < 0 || r.Count < 0 || r.Count > d.blocks-r.Block || r.Count > maxBlocks && r.Verb != verbWipe {
		return nil, fmt.Errorf("invalid range of %d blocks at block %d", r.Count, r.Block)
	}
	offset, length := r.Block*BlockSize, r.Count*BlockSize
	if r.Verb <= verbDiscard {
		if _, err := d.file.ReadAt(d.buffer[:length], offset); err != nil {
			return nil, err
		}
		for i := range r.Count {
			before = append(before, classify(d.buffer[i*BlockSize:][:BlockSize], d.scratch[:]))
		}
	}
	switch r.Verb {
	case verbRead:
	case verbWrite:
		for i := range r.Count {
			content{r.Run, r.Block + i, r.Version}.fill(d.buffer[i*BlockSize:][:BlockSize])
		}
		_, err = d.file.WriteAt(d.buffer[:length], offset)
	case verbPlainZeroes:
		err = d.plainZeroes(offset, length)
	case verbWriteZeroes:
		err = d.zero(unix.FALLOC_FL_ZERO_RANGE, offset, length)
	case verbUnmapZeroes, verbWipe:
		err = d.zero(unix.FALLOC_FL_PUNCH_HOLE, offset, length)
	case verbDiscard:
		err = d.discard(offset, length)
	case verbFlush, verbFence:
		err = d.file.Sync()
	default:
		err = fmt.Errorf("unknown request %d", r.Verb)
	}
	return before, err
}

func (d *device) plainZeroes(offset, length int64) error {
	zeroes := d.buffer[:min(length, int64(len(d.buffer)))]
	clear(zeroes)
	for end := offset + length; offset < end; offset += int64(len(zeroes)) {
		if _, err := d.file.WriteAt(zeroes[:min(end-offset, int64(len(zeroes)))], offset); err != nil {
			return err
		}
	}
	return nil
}

// zero uses fallocate, which Linux turns into a disk's write-zeroes command.
func (d *device) zero(mode uint32, offset, length int64) error {
	err := unix.Fallocate(int(d.file.Fd()), mode|unix.FALLOC_FL_KEEP_SIZE, offset, length)
	if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EINTR) {
		return d.plainZeroes(offset, length)
	}
	return os.NewSyscallError("fallocate", err)
}

func (d *device) discard(offset, length int64) error {
	if !d.isDisk {
		return d.zero(unix.FALLOC_FL_PUNCH_HOLE, offset, length)
	}
	span := [2]int64{offset, length}
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, d.file.Fd(), unix.BLKDISCARD, uintptr(unsafe.Pointer(&span)))
	if errno != 0 {
		return os.NewSyscallError("discard", errno)
	}
	return nil
}
