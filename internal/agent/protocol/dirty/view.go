package dirty

import (
	"context"
	"errors"
	"net"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/agent/protocol/arbiter"
	"sauh.dev/sauh/internal/storage/nbd"
	"sauh.dev/sauh/internal/vm/qmp"
)

// View is a point-in-time image of the disks of one QEMU process, for a backup or a clone. It lasts until End or
// [Release].
type View struct {
	// Exports are in the order of the disks.
	Exports []Export

	// syncs blocks replication while the view ends, because replication's views are stacked on this one.
	syncs *arbiter.Disks
	disks []Disk
	track string
}

// Export is a disk of a [View].
type Export struct {
	// Conn is connected to QEMU's NBD server, before the handshake, and Name is the export there. QEMU 9.1 and 9.2
	// close a connection that has not completed the handshake after ten seconds.
	Conn *net.UnixConn
	Name string
	Size int64 // bytes
	// Mark identifies this instant, if changes are tracked from it on.
	Mark string
	// Bitmap has the changes since the instant that Base identifies. Both are "" if those changes are unknown.
	Bitmap, Base string
	// Discards reports that the reader may discard whole multiples of 4 MiB, except for the end of the disk. QEMU then
	// no longer keeps them in the scratch image, and refuses to read them.
	Discards bool
}

// Open starts a view. quiesce runs begin while the guest writes nothing. If track is not "", changes are tracked under
// that name from one view to the next. After an error, the caller calls [Release].
func Open(
	ctx context.Context, syncs *arbiter.Disks, disks []Disk, track string,
	quiesce func(begin func(context.Context) error) error,
) (*View, error) {
	disks = slices.Clone(disks)
	for i, d := range disks {
		disks[i] = d.forCapture()
		disks[i].discards = d.canDiscard(ctx)
	}
	v := &View{syncs: syncs, disks: disks, track: track, Exports: make([]Export, len(disks))}
	if err := Release(ctx, disks); err != nil {
		return nil, err
	}
	if err := insertViews(ctx, disks, quiesce, v.beginTracking); err != nil {
		return nil, err
	}
	bases := make([]string, len(disks))
	for i, d := range disks {
		state, err := d.inspect(ctx)
		if err != nil {
			return nil, err
		}
		e := &v.Exports[i]
		e.Name, e.Size, e.Discards = d.viewNode(), state.Image.Size, d.discards
		if base, ok := v.base(d, state.Node); ok {
			bases[i], e.Bitmap, e.Base = base.name(), d.exportedBitmap(), base.mark
		}
	}
	conns, err := serve(ctx, disks, bases)
	for i, conn := range conns {
		v.Exports[i].Conn = conn
	}
	return v, err
}

// canDiscard reports whether QEMU has the fixes of 9.1 for discards of a view. Earlier versions abort on one that the
// block layer splits inside a cluster.
func (d Disk) canDiscard(ctx context.Context) bool {
	var running struct{ QEMU qmp.Version }
	return d.do(ctx, "query-version", nil, &running) == nil && running.QEMU.AtLeast(9, 1)
}

// End ends the view and closes its connections. If stored is set, the next view of the same track has the changes
// since this one. Otherwise it has those since the previous one.
func (v *View) End(ctx context.Context, stored bool) error {
	v.Disconnect()
	for _, e := range v.Exports {
		_ = e.Conn.Close()
	}
	release, err := v.syncs.Exclusive(ctx)
	if err != nil {
		return err
	}
	defer release()
	if stored {
		err = v.commit(ctx)
	}
	return errors.Join(err, Release(ctx, v.disks))
}

// Release removes what a view has left in QEMU, even if it began before the node's agent restarted, and replication's
// views on top of it. No sync may be running. It is idempotent.
func Release(ctx context.Context, disks []Disk) error {
	for _, d := range disks {
		d.captured = false
		if err := d.Release(ctx); err != nil {
			return err
		}
	}
	for _, d := range disks {
		if err := d.forCapture().Release(ctx); err != nil {
			return err
		}
		if err := d.block().RemoveBitmap(ctx, d.bitmap(pendingBitmap)); err != nil {
			return err
		}
	}
	return nil
}

// Disconnect makes all reads fail, also those of other processes that have the connections.
func (v *View) Disconnect() {
	for _, e := range v.Exports {
		control(e.Conn, func(fd int) {
			_ = unix.Shutdown(fd, unix.SHUT_RDWR) // at worst the peer is gone already
			// QEMU notices the shutdown only when the socket's buffer has space again, so drain it. The reader then
			// gets a truncated reply.
			for buffer, n := make([]byte, 64<<10), 1; n > 0; {
				n, _, _ = unix.Recvfrom(fd, buffer, unix.MSG_DONTWAIT)
			}
		})
	}
}

// control calls f with the descriptor of conn, unless that is closed.
func control(conn *net.UnixConn, f func(fd int)) {
	if raw, err := conn.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { f(int(fd)) })
	}
}

// blockedTimeout is how long QEMU may wait for a reader.
const blockedTimeout = 2 * time.Second

// Blocked reports whether QEMU is blocked by a reader that stopped in the middle of a reply. QEMU completes all replies
// before it resets a disk or pauses, and the guest stalls meanwhile. Disconnect frees it.
func (v *View) Blocked(ctx context.Context) bool {
	before := v.unreadBytes()
	if before == 0 {
		return false
	}
	short, cancel := context.WithTimeout(ctx, blockedTimeout)
	defer cancel()
	_ = v.disks[0].do(short, "query-version", nil, nil) // only the timeout matters
	return ctx.Err() == nil && short.Err() != nil && v.unreadBytes() == before
}

// unreadBytes is the number of bytes that wait for the readers, not counting the messages of a handshake.
func (v *View) unreadBytes() (sum int) {
	const handshake = 4096
	for _, e := range v.Exports {
		control(e.Conn, func(fd int) {
			if n, _ := unix.IoctlGetInt(fd, unix.SIOCINQ); n > handshake {
				sum += n
			}
		})
	}
	return sum
}

// Broken returns the position and the device of a disk whose old data QEMU could not copy to the scratch image. The
// device is "" if there is none. It disconnects the readers.
func (v *View) Broken(ctx context.Context) (i int, device string) {
	v.Disconnect()
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	release, err := v.syncs.Exclusive(ctx)
	if err != nil {
		return 0, ""
	}
	defer release()
	i = slices.IndexFunc(v.disks, func(d Disk) bool {
		image, err := d.open(ctx, "", nbd.Allocation)
		if err != nil {
			return false
		}
		defer image.Close() //nolint:errcheck // it was only read
		defer context.AfterFunc(ctx, image.Abort)()
		_, err = image.Read(make([]byte, 512), image.Size()-512) // the end is never discarded
		var refusal *nbd.Error
		// A broken snapshot fails with EACCES, which NBD reports as EINVAL. The disk's own errors are EIO.
		return errors.As(err, &refusal) && refusal.Errno == uint32(unix.EINVAL)
	})
	if i < 0 {
		return 0, ""
	}
	return i, v.disks[i].Device
}
