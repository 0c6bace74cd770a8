package dirty_test

import (
	"bytes"
	"context"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"sauh.dev/sauh/internal/agent/protocol/dirty"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nbd"
	"sauh.dev/sauh/internal/storage/storagetest"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qmp"
)

const trackedSize = 8 << 20

// servedVolume starts a storage daemon that exports an empty qcow2 image as a file, as it does for a container.
func servedVolume(t *testing.T) (dirty.Tracker, *os.File) {
	t.Helper()
	_, fuse := os.Stat("/dev/fuse")
	testutil.NeedQEMU(t)
	if fuse != nil || !testutil.Privileged() {
		t.Skip("needs root and FUSE")
	}
	dir := t.TempDir()
	image, file, monitor := filepath.Join(dir, "image"), filepath.Join(dir, "file"), filepath.Join(dir, "qmp")
	testutil.Must(t, exec.CommandContext(t.Context(), "qemu-img", "create", "-q", "-f", "qcow2", image, "8M").Run())
	testutil.Must(t, os.WriteFile(file, nil, 0o600))
	daemon := exec.CommandContext(context.WithoutCancel(t.Context()), "qemu-storage-daemon",
		"--blockdev", "driver=qcow2,node-name=root,file.driver=file,file.filename="+image,
		"--export", "type=fuse,id=e,node-name=root,writable=on,allow-other=off,mountpoint="+file,
		"--chardev", "socket,id=m,server=on,wait=off,path="+monitor, "--monitor", "chardev=m")
	testutil.Must(t, daemon.Start())
	t.Cleanup(func() { _ = daemon.Process.Signal(syscall.SIGTERM); _ = daemon.Wait() })
	var conn *qmp.Conn
	testutil.Eventually(t, "the daemon responds", func() bool {
		conn, _ = qmp.Dial(t.Context(), monitor)
		return conn != nil
	})
	t.Cleanup(func() { conn.Close() })
	f := testutil.Value(os.OpenFile(file, os.O_RDWR|os.O_SYNC, 0))(t)
	t.Cleanup(func() { f.Close() })
	return dirty.Tracker{Daemon: conn, Node: "root", Dir: dir, Socket: filepath.Join(dir, "nbd")}, f
}

// firstWrite runs f before it passes on its first write.
type firstWrite struct {
	io.Writer
	f func()
}

func (w *firstWrite) Write(p []byte) (int, error) {
	if w.f != nil {
		w.f()
		w.f = nil
	}
	return w.Writer.Write(p)
}

func TestEachPassSendsOnlyWhatChanged(t *testing.T) {
	tracker, volume := servedVolume(t)
	write := func(offset, length int64, b byte) {
		testutil.Value(volume.WriteAt(bytes.Repeat([]byte{b}, int(length)), offset))(t)
	}
	target := filepath.Join(t.TempDir(), "target")
	testutil.Must(t, os.WriteFile(target, make([]byte, trackedSize), 0o600))
	pass := func(send func(context.Context, io.Writer) (int64, error), meanwhile func(), want int64) {
		t.Helper()
		var stream bytes.Buffer
		var seen storagetest.ProgressRecorder
		if sent := testutil.Value(send(t.Context(), seen.Writer(t, &firstWrite{&stream, meanwhile})))(t); sent != want {
			t.Errorf("sent %d bytes, want %d", sent, want)
		}
		seen.Check(t)
		changes := testutil.Value(storage.ReadChanges(&stream))(t)
		image := testutil.Value(nbd.OpenImage(t.Context(), target, "raw"))(t)
		testutil.Must(t, changes.Parts(&stream, image.Apply))
		testutil.Must(t, image.Close())
	}
	write(0, 2<<20, 1)
	pass(tracker.SendAll, func() { write(0, 10, 2) }, 2<<20)
	write(1<<20, 64<<10, 0)
	pass(tracker.SendChanges, func() { write(5<<20, 10, 3) }, 128<<10)
	pass(tracker.SendChanges, nil, 64<<10)
	pass(tracker.SendChanges, nil, 0)
	if !bytes.Equal(testutil.Value(os.ReadFile(target))(t), testutil.Value(io.ReadAll(volume))(t)) {
		t.Error("the replica differs from the volume")
	}

	testutil.Must(t, tracker.End(t.Context()))
	testutil.Must(t, tracker.End(t.Context()))
	if _, err := tracker.SendChanges(t.Context(), io.Discard); err == nil {
		t.Error("changes were sent although they were not tracked")
	}
	grow := map[string]any{"node-name": "root", "size": 2 * trackedSize}
	testutil.Must(t, tracker.Daemon.Execute(t.Context(), "block_resize", grow, nil)) // nothing blocks the node any more
}
