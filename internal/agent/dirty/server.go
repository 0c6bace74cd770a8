package dirty

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"sauh.dev/sauh/internal/storage/nbd"
	"sauh.dev/sauh/internal/vm/qmp"
)

// A QEMU process has one NBD server. While there is a [View], the server is the view's, and replication only adds an
// export to it.

// exportPoll is the time between two checks whether QEMU has removed an export.
const exportPoll = 5 * time.Millisecond

// serve exports the views of disks and returns a connection for each. The export of a disk with a bitmap in bitmaps
// has a copy of it, which does not change while it is read.
func serve(ctx context.Context, disks []Disk, bitmaps []string) (conns []*net.UnixConn, err error) {
	if len(disks) == 0 {
		return nil, nil
	}
	for _, d := range disks {
		if err := d.endServer(ctx); err != nil {
			return nil, err
		}
	}
	if conns, err = disks[0].connect(ctx, len(disks)); err != nil {
		return nil, err
	}
	for i, d := range disks {
		if err := d.export(ctx, bitmaps[i]); err != nil {
			closeAll(conns)
			return nil, err
		}
	}
	return conns, nil
}

// connect returns n connections to the NBD server, which it starts unless it belongs to a view below d's.
func (d Disk) connect(ctx context.Context, n int) ([]*net.UnixConn, error) {
	g, err := d.look(ctx)
	switch {
	case err != nil:
		return nil, err
	case g.shared:
		return nbd.Dial(ctx, d.Socket, n)
	case d.Give != nil:
		if err := d.listen(ctx, "unix", map[string]string{"path": d.Socket}); err != nil {
			return nil, err
		}
		return nbd.Dial(ctx, d.Socket, n)
	}
	path := "" // only a view's server is shared
	if d.captured {
		path = d.Socket
	}
	socket, conns, err := nbd.Listen(ctx, path, n)
	if err != nil {
		return nil, fmt.Errorf("create socket: %w", err)
	}
	defer socket.Close()
	if err = d.QEMU.GiveSocket(ctx, socket, export); err == nil {
		err = d.listen(ctx, "fd", map[string]string{"str": export})
	}
	if err != nil {
		closeAll(conns)
		return nil, err
	}
	return conns, nil
}

func (d Disk) listen(ctx context.Context, kind string, address map[string]string) error {
	server := map[string]any{"addr": map[string]any{"type": kind, "data": address}, "handshake-max-seconds": 0}
	err := d.do(ctx, "nbd-server-start", server, nil)
	if refusal := new(qmp.Error); errors.As(err, &refusal) { // the option is from QEMU 10.0
		delete(server, "handshake-max-seconds")
		err = d.do(ctx, "nbd-server-start", server, nil)
	}
	return err
}

// export adds an export that has the name of the view's node.
func (d Disk) export(ctx context.Context, bitmap string) error {
	what := map[string]any{"type": "nbd", "id": "export-" + d.view(), "node-name": d.view()}
	if bitmap != "" {
		if err := d.transaction(ctx, d.copyBitmap(bitmap, d.asked(), false)); err != nil {
			return err
		}
		what["bitmaps"] = []any{d.bitmap(d.asked())}
	}
	return d.do(ctx, "block-export-add", what, nil)
}

// open serves the disk's view to this process only.
func (d Disk) open(ctx context.Context, bitmap, question string) (*nbd.Conn, error) {
	conns, err := serve(ctx, []Disk{d}, []string{bitmap})
	if err != nil {
		return nil, err
	}
	return nbd.Open(ctx, conns[0], d.view(), question)
}

// endServer undoes serve. It is idempotent.
func (d Disk) endServer(ctx context.Context) error {
	g, err := d.look(ctx)
	if g.shared {
		err = d.unexport(ctx)
	} else if err == nil {
		err = d.unless(ctx, "nbd-server-stop", nil)
	}
	return errors.Join(err, d.unless(ctx, "block-dirty-bitmap-remove", d.bitmap(d.asked())))
}

// unexport returns when the disk's export is gone.
func (d Disk) unexport(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, quick)
	defer cancel()
	type exported struct {
		ID string `json:"id"`
	}
	own := exported{"export-" + d.view()}
	if err := d.unless(ctx, "block-export-del", map[string]string{"id": own.ID, "mode": "hard"}); err != nil {
		return err
	}
	for ; ; time.Sleep(exportPoll) {
		var all []exported
		if err := d.do(ctx, "query-block-exports", nil, &all); err != nil || !slices.Contains(all, own) {
			return err
		}
	}
}

func closeAll(conns []*net.UnixConn) {
	for _, c := range conns {
		_ = c.Close()
	}
}
