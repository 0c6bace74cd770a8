package volumeserver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage/nbd"
)

// The operations of linux/fuse.h that a file below a loop device needs. go-fuse's own server is not used, because it
// takes a thread for each request in flight.
const (
	opForget      = 2
	opGetattr     = 3
	opOpen        = 14
	opRead        = 15
	opWrite       = 16
	opStatfs      = 17
	opRelease     = 18
	opFsync       = 20
	opInit        = 26
	opBatchForget = 42
	opFallocate   = 43
)

const (
	page = 4096
	// maxRequest is the largest read or write, and maxBytes the sum of those in flight.
	maxRequest, maxBytes = nbd.MaxRequest, 4 << 20
	// maxRequests is how many reads and writes are in flight.
	maxRequests = perConnection * connections
)

// file is a FUSE file system whose root is the content of a disk.
type file struct {
	*disk
	device  *os.File
	quick   sys.QuickIO // of device
	buffers *buffers
	// idle hands a transfer to a waiting worker, if there is one.
	idle    chan transfer
	running sync.WaitGroup
}

// transfer is a read or a write.
type transfer struct {
	id     uint64
	offset int64
	data   []byte
	write  bool
}

func mount(path string, d *disk) (*file, error) {
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		return nil, err
	}
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open /dev/fuse: %w", err)
	}
	options := fmt.Sprintf("fd=%d,rootmode=%o,user_id=0,group_id=0,max_read=%d", fd, unix.S_IFREG, maxRequest)
	if err := unix.Mount("sauh-volume", path, "fuse", unix.MS_NOSUID|unix.MS_NODEV, options); err != nil {
		return nil, errors.Join(fmt.Errorf("mount a FUSE file system: %w", err), unix.Close(fd))
	}
	device := os.NewFile(uintptr(fd), "/dev/fuse") // it can be polled only after the mount
	raw, err := device.SyscallConn()
	if err != nil {
		return nil, errors.Join(err, device.Close())
	}
	return &file{
		disk: d, device: device, quick: sys.QuickIO{RawConn: raw}, buffers: newBuffers(), idle: make(chan transfer),
	}, nil
}

// serve answers the kernel until the file is unmounted, and then calls cancel.
func (f *file) serve(ctx context.Context, cancel func()) {
	defer f.device.Close()
	defer f.buffers.free()
	defer f.running.Wait()
	defer close(f.idle)
	defer cancel()
	go f.buffers.trim(ctx)
	message := make([]byte, maxRequest+page)
	for {
		if _, err := f.quick.Read(message); err == nil {
			f.handle(ctx, message)
		} else if !errors.Is(err, unix.ENOENT) { // that request was interrupted
			return
		}
	}
}

// as returns the start of a message as one of the kernel's structures.
func as[T any](message []byte) *T { return (*T)(unsafe.Pointer(&message[0])) } //nolint:gosec // it is larger than all

//nolint:gosec // exact
func bytesOf[T any](v *T) []byte { return unsafe.Slice((*byte)(unsafe.Pointer(v)), unsafe.Sizeof(*v)) }

// handle does not keep message.
func (f *file) handle(ctx context.Context, message []byte) {
	header := as[fuse.InHeader](message)
	id := header.Unique
	switch header.Opcode {
	case opRead, opWrite:
		f.begin(ctx, message)
	case opFsync:
		f.running.Go(func() { f.reply(id, nil, f.flush(ctx)) })
	case opFallocate:
		in := *as[fuse.FallocateIn](message)
		f.running.Go(func() { f.reply(id, nil, f.fallocate(ctx, in)) })
	case opInit:
		in := as[fuse.InitIn](message)
		f.reply(id, bytesOf(&fuse.InitOut{
			Major: 7, Minor: min(in.Minor, 31), MaxWrite: maxRequest, MaxPages: maxRequest / page,
			Flags: in.Flags &
				(fuse.CAP_ASYNC_READ | fuse.CAP_ASYNC_DIO | fuse.CAP_BIG_WRITES | fuse.CAP_MAX_PAGES),
			MaxBackground: maxRequests, CongestionThreshold: maxRequests,
		}), nil)
	case opGetattr:
		size := uint64(f.size()) //nolint:gosec // not negative
		attr := fuse.Attr{Ino: 1, Size: size, Blocks: size / 512, Mode: unix.S_IFREG | 0o600, Nlink: 1, Blksize: page}
		f.reply(id, bytesOf(&fuse.AttrOut{Attr: attr}), nil)
	case opStatfs: // the block size becomes the loop device's discard granularity
		f.reply(id, bytesOf(&fuse.StatfsOut{Bsize: page, Frsize: page, NameLen: 255}), nil)
	case opOpen: // nothing is cached between the loop device and the storage daemon
		f.reply(id, bytesOf(&fuse.OpenOut{OpenFlags: fuse.FOPEN_DIRECT_IO}), nil)
	case opRelease:
		f.reply(id, nil, nil)
	case opForget, opBatchForget: // they have no reply
	default:
		f.reply(id, nil, unix.ENOSYS)
	}
}

// reply answers a request. err is nil or an Errno.
func (f *file) reply(id uint64, data []byte, err error) {
	header := fuse.OutHeader{Unique: id}
	if err != nil {
		errno := unix.EIO
		errors.As(err, &errno)
		header.Status, data = -int32(errno), nil //nolint:gosec // a small number
	}
	header.Length = uint32(unsafe.Sizeof(header)) + uint32(len(data)) //nolint:gosec // at most maxRequest
	_ = f.quick.WriteAll([][]byte{bytesOf(&header), data})            // it fails if the request is no longer awaited
}

// within reports whether a range is part of the disk. The NBD server would refuse any other range, and the request
// would be retried forever.
func (f *file) within(offset, length uint64) bool {
	size := uint64(f.size()) //nolint:gosec // not negative
	return length > 0 && offset <= size && length <= size-offset
}

// begin gives a read or a write, whose messages have the same layout, to a worker.
func (f *file) begin(ctx context.Context, message []byte) {
	in := as[fuse.WriteIn](message)
	if !f.within(in.Offset, uint64(in.Size)) || in.Size > maxRequest {
		f.reply(in.Unique, nil, unix.EINVAL)
		return
	}
	t := transfer{in.Unique, int64(in.Offset), f.buffers.take(in.Size), in.Opcode == opWrite} //nolint:gosec // checked
	if t.write {
		copy(t.data, message[unsafe.Sizeof(*in):])
	}
	select {
	case f.idle <- t:
	default:
		f.running.Go(func() { f.work(ctx, t) })
	}
}

// work carries out t and later transfers. A new goroutine for each would have to grow its stack again.
func (f *file) work(ctx context.Context, t transfer) {
	for more := true; more; t, more = <-f.idle {
		if t.write {
			size := uint32(len(t.data)) //nolint:gosec // at most maxRequest
			f.reply(t.id, bytesOf(&fuse.WriteOut{Size: size}), f.write(ctx, t.data, t.offset))
		} else {
			f.reply(t.id, t.data, f.read(ctx, t.data, t.offset))
		}
		f.buffers.put(t.data)
	}
}

func (f *file) fallocate(ctx context.Context, in fuse.FallocateIn) error {
	if !f.within(in.Offset, in.Length) {
		return unix.EINVAL
	}
	offset, end := int64(in.Offset), int64(in.Offset+in.Length) //nolint:gosec // checked above
	switch in.Mode &^ unix.FALLOC_FL_KEEP_SIZE {
	case unix.FALLOC_FL_PUNCH_HOLE:
		return f.punch(ctx, offset, end)
	case unix.FALLOC_FL_ZERO_RANGE:
		return f.zero(ctx, offset, end, nbd.KeepAllocated)
	}
	return unix.ENOTSUP
}
