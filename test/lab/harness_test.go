//go:build lab

package labtest

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

var (
	overlapping = flag.Bool("overlap", false, "run up to -parallel tests at once")
	scheduled   sync.Map // the tests that have called overlap or exclusive
	labs        atomic.Int32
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

// overlap lets the test run beside others if -overlap is set. Creating a lab calls it. A test whose subtests create the
// labs calls it first, or the others would wait for its last subtest.
func overlap(t *testing.T) {
	if _, done := scheduled.LoadOrStore(t, true); !done && *overlapping {
		t.Parallel()
	}
}

// exclusive gives a top-level test the whole machine. Call it before creating a lab.
func exclusive(t *testing.T) { scheduled.Store(t, true) }

// unique returns a lab name suffix that is unique in this process. It shortens kind, so that the lab's name fits into
// 20 characters with the longest process ID.
func unique(kind string) string { return fmt.Sprintf("%.6s%d", kind, labs.Add(1)) }

// allRows reports whether the tests run their whole tables instead of the rows that take a distinct code path. A -run
// pattern that names subtests can select any row.
func allRows() bool {
	return os.Getenv("SAUH_ALL_ROWS") != "" || strings.Contains(flag.Lookup("test.run").Value.String(), "/")
}

// firstRows returns the first n rows of a table, or all of them if allRows.
func firstRows[Row any](n int, rows ...Row) []Row {
	if allRows() {
		return rows
	}
	return rows[:n]
}

// keepLogs copies the complete logs of a lab to out/test/labs, before the lab is removed.
func keepLogs(t *testing.T, labDir string) {
	kept := filepath.Join("out", "test", "labs", t.Name(), filepath.Base(labDir))
	target := filepath.Join("..", "..", kept)
	testutil.Must(t, os.MkdirAll(target, 0o755))
	copyLogs := `cd "$1" && find room.log nodes/*/log -type f -exec cp --parents -t "$2" {} +`
	out, err := exec.Command("sh", "-c", copyLogs, "sh", labDir, testutil.Value(filepath.Abs(target))(t)).
		CombinedOutput()
	if err != nil {
		t.Logf("copy the lab's logs: %v: %s", err, out)
	}
	t.Logf("the lab's logs are in %s", kept)
}
