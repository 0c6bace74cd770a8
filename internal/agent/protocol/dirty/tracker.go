package dirty

import (
	"context"
	"errors"
	"fmt"
	"io"

	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nbd"
	"sauh.dev/sauh/internal/vm/block"
)

// Tracker copies a volume that is in use, in passes: the first sends all data, and each later one what was written
// since the previous pass began. Writes never wait for it. The copy is consistent only after a pass during which
// nothing wrote. One daemon serves one pass at a time.
type Tracker struct {
	// Daemon is the QEMU storage daemon that serves a container's volumes.
	Daemon block.Executor
	// Node is the volume's block node.
	Node string
	// Dir is a private directory in which the daemon may open files, and Socket that of its NBD server.
	Dir, Socket string
}

// The bitmaps of a Tracker: the writes since the current pass began, and those that the pass sends.
const (
	trackedBitmap = "sauh-tracked"
	sendingBitmap = "sauh-sending"
)

// passExport is the ID of the export that a pass reads.
const passExport = "sauh-view"

func (t Tracker) block() block.Monitor { return block.Of(t.Daemon) }

func (t Tracker) bitmap(name string) block.Bitmap { return block.Bitmap{Node: t.Node, Name: name} }

func (t Tracker) overlay() string { return "copy-" + t.Node }

// SendAll starts tracking and writes all data to w as [storage.Changes]. It returns the number of bytes that it read.
func (t Tracker) SendAll(ctx context.Context, w io.Writer) (int64, error) {
	if err := t.End(ctx); err != nil {
		return 0, err
	}
	if err := t.block().AddOverlay(ctx, t.overlay(), t.Node, t.Dir); err != nil {
		return 0, err
	}
	if err := t.block().Apply(ctx, t.bitmap(trackedBitmap).Add()); err != nil {
		return 0, err
	}
	return t.send(ctx, nbd.Allocation, nil, w)
}

// SendChanges is like SendAll, but sends only what was written since the previous pass began. After an error, only
// SendAll can complete the copy.
func (t Tracker) SendChanges(ctx context.Context, w io.Writer) (int64, error) {
	// One transaction, so that each write is in this pass or in the next.
	actions := append(t.bitmap(trackedBitmap).CopyTo(sendingBitmap, false), t.bitmap(trackedBitmap).Clear())
	if err := t.block().Transaction(ctx, actions...); err != nil {
		return 0, err
	}
	return t.send(ctx, nbd.Dirty(sendingBitmap), []block.Bitmap{t.bitmap(sendingBitmap)}, w)
}

func (t Tracker) send(
	ctx context.Context, metaContext string, bitmaps []block.Bitmap, w io.Writer,
) (_ int64, err error) {
	defer func() { err = errors.Join(err, t.endPass(ctx)) }()
	conns, err := t.block().Connect(ctx, t.Socket, 1)
	if err != nil {
		return 0, fmt.Errorf("connect to the storage daemon: %w", err)
	}
	defer block.CloseAll(conns)
	if err := t.block().Export(ctx, block.Export{ID: passExport, Node: t.overlay(), Bitmaps: bitmaps}); err != nil {
		return 0, err
	}
	image, err := nbd.Open(ctx, conns[0], t.overlay(), metaContext)
	if err != nil {
		return 0, err
	}
	defer image.Close() //nolint:errcheck // it was only read
	total, err := selectedBytes(ctx, image, metaContext)
	if err != nil {
		return 0, err
	}
	storage.ExpectBytes(w, total)
	read, err := sendParts(ctx, image, storage.Changes{To: storage.Mark{ID: trackedBitmap}}, metaContext, w)
	if err == nil {
		storage.ExpectBytes(w, 0) // zeroes take no space in the stream
	}
	return read, err
}

// selectedBytes returns how many bytes sendParts reads for a metadata context.
func selectedBytes(ctx context.Context, image *nbd.Conn, metaContext string) (sum int64, err error) {
	defer context.AfterFunc(ctx, image.Abort)()
	err = extents(image, metaContext, 0, image.Size(), func(e nbd.Extent) error {
		if metaContext == nbd.Allocation && e.Flags&nbd.Zero == 0 || metaContext != nbd.Allocation && e.Flags != 0 {
			sum += e.Length
		}
		storage.ResetStallTimeout(ctx)
		return nil
	})
	return sum, errors.Join(ctx.Err(), err)
}

func (t Tracker) endPass(ctx context.Context) error {
	ctx = context.WithoutCancel(ctx)
	return errors.Join(t.block().Unexport(ctx, passExport), t.block().RemoveBitmap(ctx, t.bitmap(sendingBitmap)))
}

// End stops tracking, even if that began before an agent restart. It is idempotent.
func (t Tracker) End(ctx context.Context) error {
	ctx = context.WithoutCancel(ctx)
	return errors.Join(t.endPass(ctx), t.block().RemoveNode(ctx, t.overlay()),
		t.block().RemoveBitmap(ctx, t.bitmap(trackedBitmap)))
}
