package nbd

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"syscall"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

func TestAWriterStoresWritesThatShareClustersAndABuffer(t *testing.T) {
	const pieces, length = 200, 20 << 10
	path := newImage(t)
	w := testutil.Value(OpenWriter(t.Context(), path, "qcow2"))(t)
	want, buffer := make([]byte, pieces*length), make([]byte, length)
	_, _ = rand.NewChaCha8([32]byte{}).Read(want)
	for _, i := range rand.New(rand.NewPCG(testutil.Seed(t), 0)).Perm(pieces) {
		copy(buffer, want[i*length:])
		testutil.Must(t, w.Write(buffer, int64(i*length)))
	}
	testutil.Must(t, w.Close())
	qemuImg(t, "check", path)
	image := testutil.Value(ReadImage(t.Context(), path, "qcow2"))(t)
	defer image.Close()
	for at := 0; at < len(want); at += length {
		if testutil.Value(image.Read(buffer, int64(at)))(t); !bytes.Equal(buffer, want[at:at+length]) {
			t.Fatalf("the image differs at %d", at)
		}
	}
}

// Each fault occurs only once, so every later request succeeds.
func TestAWriterReportsAFailureInTheBackgroundWhenItIsClosed(t *testing.T) {
	for _, c := range []struct {
		name, event string
		bytes       int
	}{
		{"the last write", "write_aio", MaxRequest},
		{"the last flush", "flush_to_disk", MaxRequest},
		{"an earlier flush", "flush_to_disk", flushEvery},
	} {
		t.Run(c.name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "disk.raw")
			qemuImg(t, "create", "-f", "raw", path, "1G")
			faulty := fmt.Sprintf(`json:{"file": {"driver": "blkdebug", "image": {"driver": "file", "filename": %q}, `+
				`"inject-error": [{"event": %q, "errno": %d, "once": true}]}}`, path, c.event, syscall.ENOSPC)
			w := testutil.Value(OpenWriter(t.Context(), faulty, "raw"))(t)
			for range c.bytes / MaxRequest {
				testutil.Must(t, w.Write(make([]byte, MaxRequest), int64(w.unflushed)))
			}
			err := w.Close()
			if refused, ok := errors.AsType[*Error](err); !ok || refused.Errno != uint32(syscall.ENOSPC) {
				t.Errorf("got %v, want ENOSPC", err)
			}
		})
	}
}

func TestAnAbortedWriterFails(t *testing.T) {
	w := testutil.Value(OpenWriter(t.Context(), newImage(t), "qcow2"))(t)
	testutil.Must(t, w.Write(make([]byte, cluster), 0))
	w.Abort()
	if err := w.Close(); !errors.Is(err, ErrDisconnected) {
		t.Errorf("got %v, want %v", err, ErrDisconnected)
	}
}
