package storage_test

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// slowReader yields a number of bytes ten times per second, until its context ends.
type slowReader struct {
	done  <-chan struct{}
	bytes int
}

func (r slowReader) Read(p []byte) (int, error) {
	select {
	case <-r.done:
		return 0, io.EOF
	case <-time.After(100 * time.Millisecond):
		return min(len(p), r.bytes), nil
	}
}

func TestProgramIOCountsAsProgress(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var stallResets atomic.Int32
	ctx = storage.WithStallResetHook(ctx, func() {
		if stallResets.Add(1) == 2 { // the first may come from loading the program
			cancel()
		}
	})
	_ = storage.Run(ctx, slowReader{ctx.Done(), 32 << 10}, nil, "cat")
	if n := stallResets.Load(); n < 2 {
		t.Errorf("got %d advances, want 2", n)
	}
}

func TestAProgramThatOnlyExchangesKeepalivesStalls(t *testing.T) {
	testutil.Slow(t, "waits for a stall")
	t.Parallel()
	limit, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	ctx, cancel := storage.WithStallTimeout(limit, 2500*time.Millisecond)
	defer cancel()
	if err := storage.Run(ctx, slowReader{ctx.Done(), 100}, nil, "cat"); !errors.Is(err, model.ErrUnavailable) {
		t.Errorf("got %v, want a stall", err)
	}
}

func TestProcessIOIncludesSocketTraffic(t *testing.T) {
	const size = 8 << 20
	listener := testutil.Value(net.Listen("tcp", "127.0.0.1:0"))(t)
	defer listener.Close()
	from := testutil.Value(net.Dial("tcp", listener.Addr().String()))(t)
	defer from.Close()
	to := testutil.Value(listener.Accept())(t)
	defer to.Close()
	before := testutil.Value(sys.ProcessIO(os.Getpid()))(t)
	go from.Write(make([]byte, size))
	testutil.Value(io.ReadFull(to, make([]byte, size)))(t)
	// write(2) and read(2) account for twice the size.
	if got := testutil.Value(sys.ProcessIO(os.Getpid()))(t) - before; got < 5*size/2 {
		t.Errorf("the counter rose by %d for %d bytes", got, size)
	}
}

func TestStallTimeoutErrorReportsNoProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		err := storage.RunWithStallTimeout(t.Context(), func(ctx context.Context) error {
			<-ctx.Done()
			return storage.Unreachablef("storage nas is not responding: %v", ctx.Err())
		})
		if !errors.Is(err, storage.ErrUnreachable) || !strings.Contains(err.Error(), "no progress for 3m") {
			t.Errorf("got %v", err)
		}
	})
}
