package nbd

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/testutil"
)

const (
	imageSize = 3 << 30 // more than one request of Status or WriteZeroes covers
	cluster   = 64 << 10
)

func qemuImg(t *testing.T, args ...string) {
	t.Helper()
	if _, err := exec.LookPath("qemu-nbd"); err != nil {
		t.Skip("needs qemu-nbd")
	}
	if out, err := exec.CommandContext(t.Context(), "qemu-img", args...).CombinedOutput(); err != nil {
		t.Fatalf("qemu-img %v: %v: %s", args, err, out)
	}
}

func newImage(t *testing.T) string {
	path := filepath.Join(t.TempDir(), "disk.qcow2")
	qemuImg(t, "create", "-f", "qcow2", path, "3G")
	return path
}

// serve starts qemu-nbd, which exits when the connection is closed.
func serve(t *testing.T, export, context string, args ...string) (*Conn, *exec.Cmd, error) {
	t.Helper()
	socket, conn, err := Pair(t.Context())
	testutil.Must(t, err)
	args = append([]string{"-c", `LISTEN_PID=$$ exec qemu-nbd --format=qcow2 --discard=unmap "$@"`, "sh"}, args...)
	cmd := exec.CommandContext(t.Context(), "sh", args...)
	cmd.Env, cmd.ExtraFiles = append(cmd.Environ(), "LISTEN_FDS=1"), []*os.File{socket}
	testutil.Must(t, errors.Join(cmd.Start(), socket.Close()))
	t.Cleanup(func() { _ = cmd.Wait() })
	c, err := Open(t.Context(), conn, export, context)
	return c, cmd, err
}

// extents lists the parts of the image whose flags, masked, equal want.
func extents(t *testing.T, c *Conn, context string, mask, want uint32) (found []Extent) {
	t.Helper()
	for at := int64(0); at < c.Size(); {
		for _, e := range testutil.Value(c.Status(context, at, c.Size()-at))(t) {
			if at += e.Length; e.Flags&mask == want {
				found = append(found, Extent{Offset: e.Offset, Length: e.Length})
			}
		}
	}
	return found
}

func TestQEMUReturnsWrittenDataAndItsExtents(t *testing.T) {
	image := newImage(t)
	qemuImg(t, "bitmap", "--add", image, "changes")
	c, cmd, err := serve(t, "", Allocation, image)
	testutil.Must(t, err)
	if c.Size() != imageSize {
		t.Fatalf("size %d", c.Size())
	}
	const at = imageSize - MaxRequest
	want := bytes.Repeat([]byte("0123456789abcdef"), MaxRequest/16)
	testutil.Must(t, errors.Join(c.Write(want, at), c.WriteZeroes(at+cluster, cluster), c.Flush()))
	clear(want[cluster : 2*cluster])
	data := []Extent{{at, cluster, 0}, {at + 2*cluster, MaxRequest - 2*cluster, 0}}
	if diff := cmp.Diff(data, extents(t, c, Allocation, Zero, 0)); diff != "" {
		t.Errorf("allocation: %s", diff)
	}
	testutil.Must(t, errors.Join(c.Close(), cmd.Wait()))

	c, _, err = serve(t, "", Dirty("changes"), "--bitmap=changes", image)
	testutil.Must(t, err)
	if diff := cmp.Diff([]Extent{{at, MaxRequest, 0}}, extents(t, c, Dirty("changes"), 1, 1)); diff != "" {
		t.Errorf("changes: %s", diff)
	}
	got := bytes.Repeat([]byte{'?'}, MaxRequest)
	if zero, err := c.Read(got, at); err != nil || zero || !bytes.Equal(got, want) {
		t.Errorf("read: zero %v, equal %v, %v", zero, bytes.Equal(got, want), err)
	}
	testutil.Must(t, c.WriteZeroes(0, imageSize))
	if zero, err := c.Read(got, at); err != nil || !zero || !bytes.Equal(got, make([]byte, MaxRequest)) {
		t.Errorf("read after WriteZeroes: zero %v, %v", zero, err)
	}
	testutil.Must(t, c.Close())
}

func TestQEMURefusesRequestsAndThenDies(t *testing.T) {
	c, cmd, err := serve(t, "", Allocation, "--read-only", newImage(t))
	testutil.Must(t, err)
	p := make([]byte, 512)
	if e, ok := errors.AsType[*Error](c.Write(p, 0)); !ok || e.Errno == 0 { // which one depends on the version
		t.Errorf("write to a read-only export: %v", e)
	}
	_, err = c.Read(p, imageSize)
	if e, ok := errors.AsType[*Error](err); !ok || e.Errno != uint32(syscall.EINVAL) {
		t.Errorf("read beyond the end: %v", err)
	}
	testutil.Value(c.Read(p, 0))(t)

	testutil.Must(t, cmd.Process.Kill())
	_ = cmd.Wait()
	if zero, err := c.Read(p, 0); err == nil || zero {
		t.Errorf("read from a dead server: zero %v, %v", zero, err)
	}
}

func TestQEMURefusesAnUnknownExportOrBitmap(t *testing.T) {
	_, _, err := serve(t, "other", Allocation, newImage(t))
	wantError(t, err, "not present")
	_, _, err = serve(t, "", Dirty("other"), newImage(t))
	wantError(t, err, "does not support qemu:dirty-bitmap:other")
}
