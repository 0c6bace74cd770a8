package sys_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/host/sys"
)

func lines(ctx context.Context, script string) ([]string, error) {
	var got []string
	err := sys.Lines(ctx, func(line string) { got = append(got, line) }, "sh", "-c", script)
	return got, err
}

func TestLinesReportsEachLine(t *testing.T) {
	got, err := lines(t.Context(), "echo one; echo two >&2; printf three; exit 4")
	if diff := cmp.Diff([]string{"one", "two", "three"}, got); diff != "" || err == nil ||
		!strings.Contains(err.Error(), "exit status 4") {
		t.Errorf("%v %s", err, diff)
	}
}

func TestLinesDoesNotWaitForBackgroundProcesses(t *testing.T) {
	got, err := lines(t.Context(), "(sleep 120; echo late) & echo $$")
	if err != nil || len(got) != 1 {
		t.Fatalf("got %q, %v; want only the shell's line", got, err)
	}
	group, err := strconv.Atoi(got[0])
	must(t, err)
	must(t, syscall.Kill(-group, syscall.SIGKILL)) // fails unless the background process is still running
}

func TestASlowReaderMissesNoLine(t *testing.T) {
	read := filepath.Join(t.TempDir(), "read")
	var got []string
	err := sys.Lines(t.Context(), func(line string) {
		if got = append(got, line); line == "one" {
			_ = os.WriteFile(read, nil, 0o600)
			time.Sleep(300 * time.Millisecond) // the program exits meanwhile
		}
	}, "sh", "-c", `echo one; until [ -e "$0" ]; do sleep 0.01; done; echo two`, read)
	if diff := cmp.Diff([]string{"one", "two"}, got); diff != "" || err != nil {
		t.Errorf("%v (-want +got):\n%s", err, diff)
	}
}

func TestAProgramThatNeverStopsPrintingEndsWithTheContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	if err := sys.Lines(ctx, func(string) { cancel() }, "yes"); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want the context's error", err)
	}
}

func TestLinesBoundsOutput(t *testing.T) {
	got, err := lines(t.Context(), "yes | head -n 100000")
	if err != nil || len(got) != 1001 {
		t.Errorf("%d lines, %v", len(got), err)
	}
	got, err = lines(t.Context(), "head -c 5000 /dev/zero")
	if err != nil || len(got) != 1 || len(got[0]) != 1000 {
		t.Errorf("%d lines, %v", len(got), err)
	}
}
