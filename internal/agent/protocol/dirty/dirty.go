// Package dirty reads a point-in-time view of a running guest's disks, and the blocks that have changed since an
// earlier view, for replication, backups and clones. QEMU tracks the changes in dirty bitmaps. A mark (storage.Mark) is
// the name and ID of a snapshot since which a bitmap tracks them.
//
// The package does not know where the data goes, and keeps no state: everything is in the guest's QEMU, so a restarted
// agent (the per-node daemon) can continue. Invariants: no write of a guest waits for another node or fails because of
// a copy; every write after a snapshot is among the next changes, even after an interruption.
// agent/protocol/snapsync/DESIGN.md explains how.
//
// Start reading with [Snapshot] for replication, and [Open] for backups and clones. [Tracker] copies the volumes of a
// migrating container. [CloneTracker] does that without QEMU for a direct volume, and its state ends with the agent.
package dirty

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nbd"
	"sauh.dev/sauh/internal/vm/block"
	"sauh.dev/sauh/internal/vm/qemu"
)

// QEMU is a guest's process; see qemu.Process. That of a VM is also a block.SocketTaker.
type QEMU interface {
	Execute(ctx context.Context, command string, args, out any) error
	Plug(ctx context.Context, command string, args any) error
}

// Disk is a writable disk of a running guest.
type Disk struct {
	QEMU QEMU
	// Device is the ID of the disk's device, Object its QOM path, and Node the name of its block node.
	Device, Object, Node string
	// Shared means that something else may write the disk too, so a [View] does not track its changes.
	Shared bool
	// Scratch creates an empty file of size bytes for the old data that the guest overwrites while the disk is read.
	// release is called once QEMU has opened the file, or has failed to.
	Scratch func(ctx context.Context, size int64) (path string, release func(), err error)
	// Socket is a private path for the NBD server, which a [View] and replication share.
	Socket string

	// Child and SetChild are for a qemu-storage-daemon, which has no devices. Child is the child of Node. A view is
	// inserted between the two, and SetChild replaces that child. SetChild is idempotent.
	Child    string
	SetChild func(ctx context.Context, node string) error

	// captured selects the block nodes of a backup's or clone's [View]. Otherwise those of replication are used, which
	// are stacked on top of them.
	captured bool
	// discards lets the reader of a [View] discard ranges of it.
	discards bool
}

const (
	// CopyTimeout is how long a write of the guest waits until the old data has been read from the disk and written to
	// the scratch image. After that, the write proceeds and the view becomes unreadable. It outlasts a storage's
	// failover. Older versions of QEMU keep only 32 bits of its nanoseconds, which for this value leaves 4 s, nearly
	// the most that they can wait.
	CopyTimeout = 47 * time.Second
	// queryTimeout limits a QMP command.
	queryTimeout = 10 * time.Second
	// capturedPrefix begins the names of a View's nodes.
	capturedPrefix = "cap-"
)

// The nodes of a view: the copy-before-write filter, the scratch image with the old data, and the snapshot-access node
// that combines them.
func (d Disk) cbwNode() string     { return d.nodeName("before") }
func (d Disk) scratchNode() string { return d.nodeName("scratch") }
func (d Disk) viewNode() string    { return d.nodeName("view") }

func (d Disk) nodeName(role string) string {
	if d.captured {
		return capturedPrefix + role + "-" + d.Device
	}
	return "rep-" + role + "-" + d.Device
}

// exportedBitmap returns the name of the bitmap that is exported.
func (d Disk) exportedBitmap() string {
	if d.captured {
		return "sauh-changes"
	}
	return "sauh-asked"
}

// forCapture returns the disk as a [View] uses it.
func (d Disk) forCapture() Disk {
	d.captured = true
	return d
}

func (d Disk) do(ctx context.Context, command string, args, out any) error {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	return d.QEMU.Execute(ctx, command, args, out)
}

func (d Disk) block() block.Monitor { return block.Of(d.QEMU) }

func (d Disk) bitmap(name string) block.Bitmap { return block.Bitmap{Node: d.Node, Name: name} }

// graph is a disk's part of QEMU's block graph.
type graph struct {
	block.Node
	// hasView is set if the nodes of a view exist. below is the node on which the view is stacked.
	hasView bool
	below   string
}

func (d Disk) inspect(ctx context.Context) (graph, error) {
	all, err := d.block().Nodes(ctx)
	if err != nil {
		return graph{}, err
	}
	var g graph
	for _, n := range all {
		switch n.Name {
		case d.Node:
			g.Node = n
		case d.cbwNode(), d.scratchNode():
			g.hasView = true
		case d.forCapture().cbwNode():
			g.below = n.Name
		case block.TopNodeName(d.Device):
			g.below = cmp.Or(g.below, n.Name)
		}
	}
	g.below = cmp.Or(g.below, d.Child, d.Node)
	if g.Name == "" {
		return graph{}, model.Errorf(model.ErrBusy, "the guest no longer has disk %s", d.Device)
	}
	return g, nil
}

// Marks returns the snapshots since which QEMU tracks changes. Each has a bitmap that is named after the snapshot and
// its ID.
func (d Disk) Marks(ctx context.Context) (all []storage.Mark, err error) {
	n, err := d.inspect(ctx)
	for _, b := range n.Bitmaps {
		if snapshot, id, ok := strings.Cut(b.Name, "."); ok && b.UpToDate() {
			all = append(all, storage.Mark{Snapshot: snapshot, ID: id})
		}
	}
	return all, err
}

func bitmapOf(m storage.Mark) string { return m.Snapshot + "." + m.ID }

// mark returns the mark of a snapshot, or storage.ErrNotFound.
func (d Disk) mark(ctx context.Context, snapshot string) (storage.Mark, error) {
	all, err := d.Marks(ctx)
	if err != nil {
		return storage.Mark{}, err
	}
	i := slices.IndexFunc(all, func(m storage.Mark) bool { return m.Snapshot == snapshot })
	if i < 0 {
		return storage.Mark{}, model.Errorf(storage.ErrNotFound, "changes to disk %s since %s were not tracked",
			d.Device, snapshot)
	}
	return all[i], nil
}

// Forget stops tracking the changes since a snapshot. It is idempotent.
func (d Disk) Forget(ctx context.Context, snapshot string) error {
	m, err := d.mark(ctx, snapshot)
	if errors.Is(err, storage.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	return d.block().Apply(ctx, d.bitmap(bitmapOf(m)).Remove())
}

// Snapshot takes a snapshot of a guest's disks for replication. Send can read their current content until Release, and
// the changes from now on are tracked until Forget. The states are read into memory. quiesce must run begin while
// the guest writes nothing; otherwise the disks are not consistent with each other. After an error, the caller calls
// Release.
func Snapshot(
	ctx context.Context, disks []Volume, states []*State, snapshot string, quiesce func(
		begin func(context.Context) error,
	) error,
) error {
	var all []Disk
	var bitmaps []block.Action
	for _, d := range disks {
		all = append(all, d.Disk)
		bitmaps = append(bitmaps, d.bitmap(bitmapOf(storage.Mark{Snapshot: snapshot, ID: rand.Text()})).Add())
	}
	return insertViews(ctx, all, quiesce, func(ctx context.Context) error {
		for _, x := range states {
			if err := x.snapshot(ctx, snapshot); err != nil {
				return err
			}
		}
		if len(all) == 0 {
			return nil
		}
		return all[0].block().Transaction(ctx, bitmaps...)
	})
}

// insertViews gives each disk a view. first runs just before the views take effect, and adds the bitmaps. If the guest
// keeps writing, a write between the two steps is marked as changed, and is in the view as well.
func insertViews(
	ctx context.Context, disks []Disk, quiesce func(begin func(context.Context) error) error,
	first func(context.Context) error,
) error {
	for _, d := range disks {
		if err := d.prepare(ctx); err != nil {
			return err
		}
	}
	err := quiesce(func(ctx context.Context) error {
		if err := first(ctx); err != nil {
			return err
		}
		for _, d := range disks {
			if err := d.setDrive(ctx, d.cbwNode()); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, d := range disks {
		access := map[string]any{
			"driver": "snapshot-access", "node-name": d.viewNode(), "file": d.cbwNode(), "discard": d.viewDiscard(),
		}
		if err := d.block().AddNode(ctx, access); err != nil {
			return err
		}
	}
	return nil
}

// prepare adds the copy-before-write node, which no device uses yet.
func (d Disk) prepare(ctx context.Context) error {
	if err := d.Release(ctx); err != nil { // a view may be left from before an agent restart
		return err
	}
	state, err := d.inspect(ctx)
	if err != nil {
		return err
	}
	if err := d.addScratch(ctx, state.Image.Size); err != nil {
		return err
	}
	// A VM's discards are dropped, or one fstrim would copy all its free space to the scratch image. A container's
	// storage daemon relies on discards.
	discard := "ignore"
	if d.Child != "" {
		discard = "unmap"
	}
	return d.block().AddNode(ctx, map[string]any{
		"discard": discard,
		"driver":  "copy-before-write", "node-name": d.cbwNode(), "file": state.below, "target": d.scratchNode(),
		"on-cbw-error": "break-snapshot", "cbw-timeout": int(CopyTimeout.Seconds()),
	})
}

func (d Disk) addScratch(ctx context.Context, size int64) error {
	path, release, err := d.Scratch(ctx, storage.RoundUp(size, block.Granularity)) // aligned for direct I/O
	if err != nil {
		return err
	}
	defer release()
	// The guest's flushes would otherwise wait for the scratch image, and fail with it.
	// Without flushes, only direct I/O reports a failed write, after which a backup would read wrong data.
	cache := map[string]bool{"no-flush": true, "direct": d.captured && qemu.ProbeDirect(path)}
	file := append(qemu.ImageFile(path), qemu.Option{Name: "cache", Value: cache},
		qemu.Option{Name: "discard", Value: d.viewDiscard()})
	return d.QEMU.Plug(ctx, "blockdev-add", map[string]any{
		"driver": "raw", "node-name": d.scratchNode(), "size": size, "file": file, "cache": cache,
		"discard": d.viewDiscard(),
	})
}

// viewDiscard is the discard option of the nodes between a view's reader and its scratch file.
func (d Disk) viewDiscard() string {
	if d.discards {
		return "unmap"
	}
	return "ignore"
}

// setDrive points the device at a node.
func (d Disk) setDrive(ctx context.Context, node string) error {
	if d.SetChild != nil {
		return d.SetChild(ctx, node)
	}
	return d.block().SetDrive(ctx, d.Object, node)
}

// Release removes the disk's view. It is idempotent.
func (d Disk) Release(ctx context.Context) error {
	g, err := d.inspect(ctx)
	if err != nil || !g.hasView {
		return err
	}
	if err := errors.Join(d.unexport(ctx), d.block().RemoveNode(ctx, d.viewNode()),
		d.setDrive(ctx, g.below)); err != nil {
		return err
	}
	for _, n := range []string{d.cbwNode(), d.scratchNode()} {
		if err := d.block().RemoveNode(ctx, n); err != nil {
			return err
		}
	}
	if g, err = d.inspect(ctx); err == nil && g.hasView {
		err = model.Errorf(model.ErrBusy, "QEMU has not released the temporary snapshot of disk %s", d.Device)
	}
	return err
}

// Send writes the changes between two snapshots to w, as storage.Changes. If from is "", it sends the whole disk. to
// must be the newest snapshot that [Snapshot] has taken.
func (d Disk) Send(ctx context.Context, from, to string, w io.Writer) (err error) {
	var c storage.Changes
	if c.To, err = d.mark(ctx, to); err != nil {
		return err
	}
	metaContext, since := nbd.Allocation, ""
	if from != "" {
		if c.From, err = d.mark(ctx, from); err != nil {
			return err
		}
		metaContext, since = nbd.Dirty(d.exportedBitmap()), bitmapOf(c.From)
	}
	image, err := d.open(ctx, since, metaContext)
	if err != nil {
		return errors.Join(err, d.unexport(context.WithoutCancel(ctx)))
	}
	defer func() { err = errors.Join(err, d.unexport(context.WithoutCancel(ctx))) }()
	defer image.Close() //nolint:errcheck // it was only read
	if _, err := sendParts(ctx, image, c, metaContext, w); err != nil {
		return fmt.Errorf("read disk %s: %w", d.Device, err)
	}
	return nil
}

// sendParts writes the parts of an image that an NBD metadata context selects as a stream of changes, and returns their
// length.
func sendParts(
	ctx context.Context, image *nbd.Conn, c storage.Changes, metaContext string, w io.Writer,
) (int64, error) {
	defer context.AfterFunc(ctx, image.Abort)()
	c.Size = image.Size()
	var sent int64
	out, err := storage.WriteChanges(w, c)
	for at := int64(0); err == nil && at < c.Size; {
		var parts []nbd.Extent
		parts, err = image.Status(metaContext, at, c.Size-at)
		for _, p := range parts {
			at += p.Length
			wanted := metaContext == nbd.Allocation && p.Flags&nbd.Zero == 0 || metaContext != nbd.Allocation &&
				p.Flags != 0
			if wanted && err == nil {
				err = sendPart(image, out, p)
				sent += p.Length
			}
		}
	}
	if err != nil {
		return sent, errors.Join(ctx.Err(), err)
	}
	return sent, out.End()
}

func sendPart(image *nbd.Conn, out storage.ChangesWriter, p nbd.Extent) error {
	buffer := make([]byte, min(p.Length, nbd.MaxRequest))
	for end := p.Offset + p.Length; p.Offset < end; p.Offset += int64(len(buffer)) {
		buffer = buffer[:min(end-p.Offset, int64(len(buffer)))]
		zero, err := image.Read(buffer, p.Offset)
		if err == nil && zero {
			err = out.Zeroes(p.Offset, int64(len(buffer)))
		} else if err == nil {
			err = out.Part(p.Offset, buffer)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
