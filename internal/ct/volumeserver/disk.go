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
	// connections is the number of NBD connections per volume. QEMU processes up to perConnection requests on each.
	connections, perConnection = 4, 16
	// retryInterval is the time after which a failed request is repeated.
	retryInterval = time.Second
	// redialInterval is short, because the export is replaced whenever a volume grows.
	redialInterval = 20 * time.Millisecond
	// cluster is the unit in which a qcow2 image frees space, in bytes.
	cluster = 64 << 10
)

// disk is an NBD export whose failed requests are held: they are retried until they succeed or their context ends.
type disk struct {
	Volume
	conns atomic.Pointer[connSet]
	held  heldRequests
}

// connSet is the connections to one instance of the export, which is recreated when the volume grows.
type connSet struct {
	conns []*nbd.Pipeline
	// replaced is closed when the disk has a newer connSet.
	replaced chan struct{}
}

// pick fills one connection after the other, because larger batches need fewer system calls.
func (l *connSet) pick() *nbd.Pipeline {
	return l.conns[max(0, slices.IndexFunc(l.conns, func(c *nbd.Pipeline) bool { return c.Pending() < perConnection }))]
}

func (l *connSet) close() {
	for _, c := range l.conns {
		c.Close()
	}
}

// openDisk keeps the disk connected until ctx ends.
func openDisk(ctx context.Context, v Volume, fatal chan<- error) (*disk, error) {
	d := &disk{Volume: v, held: heldRequests{path: v.Status}}
	l, err := d.dial(ctx)
	if err != nil {
		return nil, err
	}
	d.conns.Store(l)
	go func() {
		if err := d.stayConnected(ctx); err != nil {
			fatal <- err
		}
	}()
	return d, nil
}

func (d *disk) dial(ctx context.Context) (*connSet, error) {
	l := &connSet{replaced: make(chan struct{})}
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

// stayConnected replaces a connSet that has been disconnected. Repeating its requests is safe, because QEMU completes
// the requests of an export before it allows another export with the same ID. A protocol error is fatal, because an old
// write could then follow a newer one.
func (d *disk) stayConnected(ctx context.Context) error {
	for ctx.Err() == nil {
		old := d.conns.Load()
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
			d.conns.Store(l)
			close(old.replaced)
		}
	}
	return nil
}

// redial returns nil if ctx ends first.
func (d *disk) redial(ctx context.Context) *connSet {
	for wait.Sleep(ctx, redialInterval) {
		if l, err := d.dial(ctx); err == nil {
			return l
		}
	}
	return nil
}

func (d *disk) size() int64 { return d.conns.Load().conns[0].Size() }

// do repeats a request until it succeeds. QEMU reports unknown errors as EINVAL, so the only error that is treated as
// final is ENOTSUP, and only if the request is optional.
func (d *disk) do(ctx context.Context, optional bool, request func(*nbd.Pipeline) error) error {
	var holdReason *Failure
	defer func() { d.held.release(holdReason) }()
	for {
		l := d.conns.Load()
		err := request(l.pick())
		if err == nil {
			return nil
		}
		var serverErr *nbd.Error
		if errors.As(err, &serverErr) {
			errno := unix.Errno(serverErr.Errno)
			if errno == unix.ENOTSUP && optional {
				return errno
			}
			holdReason = d.held.hold(holdReason, failureOf(errno))
		}
		if !wait.SleepOrWake(ctx, retryInterval, l.replaced) {
			return unix.EIO
		}
		if serverErr == nil && d.conns.Load() == l {
			holdReason = d.held.hold(holdReason, Failure{
				Reason: "the storage daemon does not export the volume", Unexported: true,
			})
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
