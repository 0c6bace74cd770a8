package block_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"sauh.dev/sauh/internal/storage/nbd"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/block"
	"sauh.dev/sauh/internal/vm/qmp"
)

// daemon is a storage daemon, which has the same block layer as a VM's QEMU.
type daemon struct {
	block.Monitor
	t    *testing.T
	conn *qmp.Conn
	dir  string
}

func startDaemon(t *testing.T) *daemon {
	testutil.NeedQEMU(t)
	d := &daemon{t: t, dir: testutil.Value(os.MkdirTemp("", "block"))(t)} // t.TempDir is too long for a socket
	t.Cleanup(func() { _ = os.RemoveAll(d.dir) })
	// With wait=off, a client that connects during the start can leave the daemon blocked in a second accept.
	cmd := exec.CommandContext(t.Context(), "qemu-storage-daemon", "--chardev",
		fmt.Sprintf("socket,id=qmp,path=%s,server=on,wait=on", d.path("qmp")), "--monitor", "chardev=qmp")
	cmd.Stderr = os.Stderr
	testutil.Must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	testutil.Eventually(t, "the daemon listens", func() bool {
		var err error
		d.conn, err = qmp.Dial(t.Context(), d.path("qmp"))
		return err == nil
	})
	t.Cleanup(func() { _ = d.conn.Close() })
	d.Monitor = block.Of(d.conn)
	return d
}

func (d *daemon) path(name string) string { return filepath.Join(d.dir, name) }

func (d *daemon) run(program string, args ...string) {
	d.t.Helper()
	cmd := exec.CommandContext(d.t.Context(), program, args...)
	cmd.Dir = d.dir
	if out, err := cmd.CombinedOutput(); err != nil {
		d.t.Fatalf("%s: %v: %s", program, err, out)
	}
}

// open exports a node under its own name and connects to it.
func (d *daemon) open(node string) *nbd.Conn {
	d.t.Helper()
	ctx := d.t.Context()
	conns := testutil.Value(d.Connect(ctx, d.path("nbd"), 1))(d.t)
	d.t.Cleanup(func() { block.CloseAll(conns) })
	testutil.Must(d.t, d.Export(ctx, block.Export{ID: "export-" + node, Node: node, Writable: true}))
	return testutil.Value(nbd.Open(ctx, conns[0], node))(d.t)
}

func TestNBDServerStopsWhenLastExportIsRemoved(t *testing.T) {
	d, ctx := startDaemon(t), t.Context()
	for _, name := range []string{"a", "b"} {
		testutil.Must(t, d.AddNode(ctx, map[string]any{"driver": "null-co", "node-name": name}))
	}
	block.CloseAll(testutil.Value(d.Connect(ctx, d.path("abandoned"), 1))(t))
	a, b := d.open("a"), d.open("b")
	testutil.Must(t, a.Flush())
	for range 2 {
		testutil.Must(t, d.Unexport(ctx, "export-a"))
	}
	if a.Flush() == nil {
		t.Error("the removed export still has its client")
	}
	testutil.Must(t, b.Flush())
	testutil.Must(t, d.Unexport(ctx, "export-b"))
	if _, err := nbd.Dial(ctx, d.path("nbd"), 1); err == nil {
		t.Error("the server runs without exports")
	}
}
