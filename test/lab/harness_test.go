//go:build room

package labtest

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

var (
	overlapping = flag.Bool("overlap", false, "run up to -parallel tests at once; only for tests that open one lab each")
	overlapped  atomic.Int32
)

// exiting is locked when the process is interrupted. It then removes its labs, which fails the running tests; the next
// ones must not create another.
var exiting sync.RWMutex

// unlessExiting runs f, or blocks until the process has exited.
func unlessExiting(f func()) {
	exiting.RLock()
	defer exiting.RUnlock()
	f()
}

// overlap lets the test run beside others if -overlap is set. It returns kind, made unique among the labs that overlap.
func overlap(t *testing.T, kind string) string {
	if !*overlapping {
		return kind
	}
	t.Parallel()
	return fmt.Sprint(kind, overlapped.Add(1))
}

// keepLogs copies the complete logs of a lab to out/test/labs, before the lab is removed.
func keepLogs(t *testing.T, labDir string) {
	kept := filepath.Join("out", "test", "labs", t.Name(), filepath.Base(labDir))
	target := filepath.Join("..", "..", kept)
	testutil.Must(t, os.MkdirAll(target, 0o755))
	copyLogs := `cd "$1" && find room.log nodes/*/log -type f -exec cp --parents -t "$2" {} +`
	out, err := exec.Command("sh", "-c", copyLogs, "sh", labDir, testutil.Value(filepath.Abs(target))(t)).CombinedOutput()
	if err != nil {
		t.Logf("copy the lab's logs: %v: %s", err, out)
	}
	t.Logf("the lab's logs are in %s", kept)
}
