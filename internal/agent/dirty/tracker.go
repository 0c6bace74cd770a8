package dirty

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nbd"
	"sauh.dev/sauh/internal/vm/qmp"
)

// Daemon is the QEMU storage daemon that serves a container's volumes.
type Daemon interface {
	Execute(ctx context.Context, command string, args, out any) error
}

// Tracker copies a volume that is in use, in passes: the first sends all data, and each later one what was written
// since the previous pass began. Writes never wait for it. The copy is consistent only after a pass during which
// nothing wrote. One daemon serves one pass at a time.
type Tracker struct {
	Daemon Daemon
	// Node is the volume's block node.
	Node string
	// Dir is a private directory in which the daemon may open files and create a socket.
	Dir string
}

// The bitmaps of a Tracker: the writes since the current pass began, and those that the pass sends.
const (
	tracked = "sauh-tracked"
	sending = "sauh-sending"
)

func (t Tracker) do(ctx context.Context, command string, args any) error {
	ctx, cancel := context.WithTimeout(ctx, quick)
	defer cancel()
	return t.Daemon.Execute(ctx, command, args, nil)
}

// undo runs a command that the daemon refuses if there is nothing to undo.
func (t Tracker) undo(ctx context.Context, command string, args any) error {
	err := t.do(context.WithoutCancel(ctx), command, args)
	if refusal := new(qmp.Error); errors.As(err, &refusal) {
		return nil
	}
	return err
}

func (t Tracker) bitmap(name string) map[string]any {
	return map[string]any{"node": t.Node, "name": name}
}

func (t Tracker) overlay() string { return "copy-" + t.Node }

// addOverlay creates the node that the passes read: an empty image that is backed by the volume. The volume's own node
// cannot be exported, because an NBD export forbids resizing and the container's FUSE export holds that permission.
func (t Tracker) addOverlay(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, quick)
	defer cancel()
	var all []node
	if err := t.Daemon.Execute(ctx, "query-named-block-nodes", map[string]bool{"flat": true}, &all); err != nil {
		return err
	}
	i := slices.IndexFunc(all, func(n node) bool { return n.Name == t.Node })
	if i < 0 {
		return fmt.Errorf("the storage daemon has no block node %s", t.Node)
	}
	file := filepath.Join(t.Dir, t.overlay())
	defer os.Remove(file) //nolint:errcheck // the daemon keeps it open, and the directory goes with the container
	size := strconv.FormatInt(all[i].Image.Size, 10)
	if _, err := sys.Output(ctx, "qemu-img", "create", "-q", "-f", "qcow2", file, size); err != nil {
		return err
	}
	return t.do(ctx, "blockdev-add", map[string]any{
		"driver": "qcow2", "node-name": t.overlay(), "read-only": true, "backing": t.Node,
		"file": map[string]string{"driver": "file", "filename": file},
	})
}

// SendAll starts tracking and writes all data to w as [storage.Changes]. It returns the number of bytes that it read.
func (t Tracker) SendAll(ctx context.Context, w io.Writer) (int64, error) {
	if err := t.End(ctx); err != nil {
		return 0, err
	}
	if err := t.addOverlay(ctx); err != nil {
		return 0, err
	}
	add := t.bitmap(tracked)
	add["granularity"] = granularity
	if err := t.do(ctx, "block-dirty-bitmap-add", add); err != nil {
		return 0, err
	}
	return t.send(ctx, nbd.Allocation, nil, w)
}

// SendChanges is SendAll for what was written since the previous pass began. After an error, only SendAll can
// complete the copy.
func (t Tracker) SendChanges(ctx context.Context, w io.Writer) (int64, error) {
	add := t.bitmap(sending)
	add["granularity"], add["disabled"] = granularity, true
	merge := map[string]any{"node": t.Node, "target": sending, "bitmaps": []string{tracked}}
	// One transaction, so that each write is in this pass or in the next.
	err := t.do(ctx, "transaction", map[string]any{"actions": []map[string]any{
		{"type": "block-dirty-bitmap-add", "data": add},
		{"type": "block-dirty-bitmap-merge", "data": merge},
		{"type": "block-dirty-bitmap-clear", "data": t.bitmap(tracked)},
	}})
	if err != nil {
		return 0, err
	}
	return t.send(ctx, nbd.Dirty(sending), []string{sending}, w)
}

func (t Tracker) send(ctx context.Context, question string, bitmaps []string, w io.Writer) (sent int64, err error) {
	defer func() { err = errors.Join(err, t.endPass(ctx)) }()
	socket := filepath.Join(t.Dir, "copy.nbd")
	address := map[string]any{"type": "unix", "data": map[string]string{"path": socket}}
	if err := t.do(ctx, "nbd-server-start", map[string]any{"addr": address, "max-connections": 1}); err != nil {
		return 0, err
	}
	what := map[string]any{"type": "nbd", "id": export, "name": export, "node-name": t.overlay()}
	if bitmaps != nil {
		what["bitmaps"] = bitmaps
	}
	if err := t.do(ctx, "block-export-add", what); err != nil {
		return 0, err
	}
	conn, err := new(net.Dialer).DialContext(ctx, "unix", socket)
	if err != nil {
		return 0, fmt.Errorf("connect to the storage daemon: %w", err)
	}
	image, err := nbd.Open(ctx, conn, export, question)
	if err != nil {
		return 0, err
	}
	defer image.Close() //nolint:errcheck // it was only read
	return sendParts(ctx, image, storage.Changes{To: storage.Mark{ID: tracked}}, question, w)
}

func (t Tracker) endPass(ctx context.Context) error {
	return errors.Join(t.undo(ctx, "nbd-server-stop", nil), t.undo(ctx, "block-dirty-bitmap-remove", t.bitmap(sending)))
}

// End stops tracking, also if an earlier agent began it. It is idempotent.
func (t Tracker) End(ctx context.Context) error {
	return errors.Join(t.endPass(ctx), t.undo(ctx, "blockdev-del", map[string]string{"node-name": t.overlay()}),
		t.undo(ctx, "block-dirty-bitmap-remove", t.bitmap(tracked)))
}
