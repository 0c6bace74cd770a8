package volumeserver

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage/nbd"
)

const (
	// connections is how many a volume has. QEMU works on perConnection requests for each.
	connections, perConnection = 4, 16
	// retryInterval is the time after which a failed request is repeated.
	retryInterval = time.Second
	// redialInterval is short, because the export is replaced whenever a volume grows.
	redialInterval = 20 * time.Millisecond
	// cluster is the unit in which a qcow2 image frees space, in bytes.
	cluster = 64 << 10
)

// disk is an export whose requests succeed or wait. They fail only when their context ends.
type disk struct {
	Volume
	link atomic.Pointer[link]
	held holder
}

// link is a set of connections to one incarnation of the export.
type link struct {
	conns []*nbd.Pipeline
	// replaced is closed when the disk has a newer link.
	replaced chan struct{}
}

// pick fills one connection after the other, because larger batches need fewer system calls.
func (l *link) pick() *nbd.Pipeline {
	return l.conns[max(0, slices.IndexFunc(l.conns, func(c *nbd.Pipeline) bool { return c.Pending() < perConnection }))]
}

func (l *link) close() {
	for _, c := range l.conns {
		c.Close()
	}
}

// openDisk keeps the disk connected until ctx ends.
func openDisk(ctx context.Context, v Volume, fatal chan<- error) (*disk, error) {
	d := &disk{Volume: v, held: holder{path: v.Status}}
	l, err := d.dial(ctx)
	if err != nil {
		return nil, err
	}
	d.link.Store(l)
	go func() {
		if err := d.stayConnected(ctx); err != nil {
			fatal <- err
		}
	}()
	return d, nil
}

func (d *disk) dial(ctx context.Context) (*link, error) {
	l := &link{replaced: make(chan struct{})}
	for range connections {
		c, err := nbd.DialPipeline(ctx, d.Socket, d.Export)
		if err != nil {
			l.close()
			return nil, err
		}
		l.conns = append(l.conns, c)
	}
	return l, nil
}

// stayConnected replaces a link that has ended. Repeating its requests is safe, because QEMU completes those of an
// export before it allows another with the same ID. After a protocol error, an old write could follow a newer one.
func (d *disk) stayConnected(ctx context.Context) error {
	for ctx.Err() == nil {
		old := d.link.Load()
		stop := context.AfterFunc(ctx, old.close)
		ended := make(chan error, len(old.conns))
		for _, c := range old.conns {
			go func() { ended <- c.Wait() }()
		}
		err := <-ended
		stop()
		old.close()
		for range len(old.conns) - 1 {
			err = errors.Join(err, <-ended)
		}
		if err != nil {
			return err
		}
		if l := d.redial(ctx); l != nil {
			d.link.Store(l)
			close(old.replaced)
		}
	}
	return nil
}

// redial returns nil if ctx ends first.
func (d *disk) redial(ctx context.Context) *link {
	for wait.Sleep(ctx, redialInterval) {
		if l, err := d.dial(ctx); err == nil {
			return l
		}
	}
	return nil
}

func (d *disk) size() int64 { return d.link.Load().conns[0].Size() }

// do repeats a request until it succeeds. QEMU reports unknown errors as EINVAL, so only ENOTSUP can be final, if the
// request is optional.
func (d *disk) do(ctx context.Context, optional bool, request func(*nbd.Pipeline) error) error {
	var mine *Failure
	defer func() { d.held.release(mine) }()
	for {
		l := d.link.Load()
		err := request(l.pick())
		if err == nil {
			return nil
		}
		var refusal *nbd.Error
		if errors.As(err, &refusal) {
			errno := unix.Errno(refusal.Errno)
			if errno == unix.ENOTSUP && optional {
				return errno
			}
			mine = d.held.hold(mine, failureOf(errno))
		}
		if !wait.SleepOrWake(ctx, retryInterval, l.replaced) {
			return unix.EIO
		}
		if refusal == nil && d.link.Load() == l {
			mine = d.held.hold(mine, Failure{Reason: "the storage daemon does not export the volume", Unexported: true})
		}
	}
}

func (d *disk) read(ctx context.Context, data []byte, offset int64) error {
	return d.do(ctx, false, func(c *nbd.Pipeline) error { return c.Read(data, offset) })
}

func (d *disk) write(ctx context.Context, data []byte, offset int64) error {
	return d.do(ctx, false, func(c *nbd.Pipeline) error { return c.Write(data, offset) })
}

func (d *disk) flush(ctx context.Context) error { return d.do(ctx, false, (*nbd.Pipeline).Flush) }

func (d *disk) zero(ctx context.Context, offset, end int64, mode nbd.ZeroMode) error {
	for ; offset < end; offset += nbd.MaxTrim {
		length := min(end-offset, nbd.MaxTrim)
		err := d.do(ctx, mode == nbd.DeallocateOnly, func(c *nbd.Pipeline) error {
			return c.Zero(offset, length, mode)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// wholeClusters returns the part of a range that consists of whole clusters. It may be empty.
func wholeClusters(offset, end int64) (first, last int64) {
	first = min((offset+cluster-1)/cluster*cluster, end)
	return first, max(end/cluster*cluster, first)
}

// punch makes a range read as zeroes and frees it. A loop device uses that for discards and for zero writes. It fails
// with ENOTSUP where the storage would have to write the zeroes, so that a trim does not fill a sparse image. Partial
// clusters are written, because one ENOTSUP makes the loop device stop sending discards.
func (d *disk) punch(ctx context.Context, offset, end int64) error {
	first, last := wholeClusters(offset, end)
	if err := d.zero(ctx, first, last, nbd.DeallocateOnly); err != nil {
		return err
	}
	if err := d.zero(ctx, offset, first, nbd.Deallocate); err != nil {
		return err
	}
	return d.zero(ctx, last, end, nbd.Deallocate)
}
