//go:build linux

package sys_test

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

// slackOf returns a thread's timer slack in nanoseconds.
func slackOf(t *testing.T, tid string) string {
	t.Helper()
	text, err := os.ReadFile("/proc/" + tid + "/timerslack_ns")
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(string(text))
}

func TestConfinedProgramsDoNotInheritTheTimerSlack(t *testing.T) {
	if !testutil.Privileged() {
		t.Skip("needs root")
	}
	if err := sys.SetTimerSlack(time.Millisecond); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = sys.SetTimerSlack(50 * time.Microsecond) })
	threads, err := os.ReadDir("/proc/self/task")
	if err != nil {
		t.Fatal(err)
	}
	for _, thread := range threads {
		if got := slackOf(t, thread.Name()); got != "1000000" {
			t.Errorf("thread %s has a slack of %s ns, want 1000000", thread.Name(), got)
		}
	}
	for _, user := range []uint32{0, 60000} {
		var out bytes.Buffer
		cmd := exec.CommandContext(t.Context(), "/bin/cat", "/proc/self/timerslack_ns")
		cmd.Stdout, cmd.Stderr = &out, &out
		if err := (sys.Confinement{Cgroup: cgroupStandIn(t), User: user}).Start(cmd); err != nil {
			t.Fatal(err)
		}
		if err := cmd.Wait(); err != nil || strings.TrimSpace(out.String()) != "50000" {
			t.Errorf("a program of user %d has a slack of %q ns, %v, want 50000", user, out.String(), err)
		}
	}
}

// cgroupStandIn returns a plain directory that stands in for a cgroup.
func cgroupStandIn(t *testing.T) string {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "cgroup.procs"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	return dir
}
