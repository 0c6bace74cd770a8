package sys_test

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/host/sys"
)

func TestAProgramsOutputIsReturned(t *testing.T) {
	out, err := sys.Output(t.Context(), "sh", "-c", "echo yes; echo no >&2")
	if err != nil || string(out) != "yes\n" {
		t.Errorf("%q, %v", out, err)
	}
}

func TestFailedProgramErrorIncludesStderr(t *testing.T) {
	if _, err := sys.Output(t.Context(), "sh", "-c", "echo broken >&2; exit 3"); err == nil ||
		!strings.Contains(err.Error(), "exit status 3: broken") {
		t.Error(err)
	}
	if _, err := sys.Output(t.Context(), "sauh-has-no-such-program"); !errors.Is(err, sys.ErrNoProgram) {
		t.Error(err)
	}
}

func TestHungProgramIsKilledWithItsDescendants(t *testing.T) {
	// The program and its child hold a FIFO open, so it reaches its end only when both have exited.
	fifo := filepath.Join(t.TempDir(), "fifo")
	must(t, syscall.Mkfifo(fifo, 0o600))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	returned := make(chan error, 1)
	go func() {
		_, err := sys.Output(ctx, "sh", "-c", `exec >"$0"; sleep 1000 & echo; sleep 1000`, fifo)
		returned <- err
	}()
	held, err := os.Open(fifo)
	must(t, err)
	defer held.Close()
	must(t, held.SetReadDeadline(time.Now().Add(time.Minute)))
	_, err = held.Read(make([]byte, 1))
	must(t, err)
	cancel()
	if _, err := io.ReadAll(held); err != nil {
		t.Fatalf("a process is still running: %v", err)
	}
	if err := <-returned; !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want the context's error", err)
	}
}
