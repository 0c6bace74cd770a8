package dirty

import (
	"context"
	"errors"
	"net"

	"sauh.dev/sauh/internal/storage/nbd"
	"sauh.dev/sauh/internal/vm/block"
)

// serve exports the point-in-time views of disks over NBD, and returns a connection for each. The export of a disk with
// a bitmap in bitmaps has a copy of it, which does not change while it is read.
func serve(ctx context.Context, disks []Disk, bitmaps []string) (conns []*net.UnixConn, err error) {
	if len(disks) == 0 {
		return nil, nil
	}
	for _, d := range disks {
		if err := d.unexport(ctx); err != nil {
			return nil, err
		}
	}
	if conns, err = disks[0].block().Connect(ctx, disks[0].Socket, len(disks)); err != nil {
		return nil, err
	}
	for i, d := range disks {
		if err := d.export(ctx, bitmaps[i]); err != nil {
			block.CloseAll(conns)
			return nil, err
		}
	}
	return conns, nil
}

func (d Disk) exportID() string { return "export-" + d.viewNode() }

// export adds an export that has the name of the view's node.
func (d Disk) export(ctx context.Context, bitmap string) error {
	e := block.Export{ID: d.exportID(), Node: d.viewNode(), Writable: d.discards} // the node itself refuses writes
	if bitmap != "" {
		if err := d.block().Transaction(ctx, d.bitmap(bitmap).CopyTo(d.exportedBitmap(), false)...); err != nil {
			return err
		}
		e.Bitmaps = []block.Bitmap{d.bitmap(d.exportedBitmap())}
	}
	return d.block().Export(ctx, e)
}

// open serves the disk's view to this process only.
func (d Disk) open(ctx context.Context, bitmap, metaContext string) (*nbd.Conn, error) {
	conns, err := serve(ctx, []Disk{d}, []string{bitmap})
	if err != nil {
		return nil, err
	}
	return nbd.Open(ctx, conns[0], d.viewNode(), metaContext)
}

// unexport undoes serve for one disk. It is idempotent.
func (d Disk) unexport(ctx context.Context) error {
	return errors.Join(d.block().Unexport(ctx, d.exportID()), d.block().RemoveBitmap(ctx, d.bitmap(d.exportedBitmap())))
}
