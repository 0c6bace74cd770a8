package health

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	core "sauh.dev/sauh/internal/core/health"
	"sauh.dev/sauh/internal/core/model"
	drivers "sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// childDir is the environment variable that makes the test binary a child that probes that directory.
const childDir = "SAUH_HEALTH_TEST_DIR"

// runs, followed by a path, selects a probe that starts a hanging program, which writes its PID to that path.
const runs = "runs:"

func TestMain(m *testing.M) {
	if dir := os.Getenv(childDir); dir != "" {
		probe := func(context.Context) error { return ProbeDir(dir, "test") }
		if pid, ok := strings.CutPrefix(dir, runs); ok { // like a driver whose external program hangs
			probe = func(ctx context.Context) error {
				return drivers.Run(ctx, nil, nil, "sh", "-c", "echo $$ >"+pid+"; exec sleep 1000")
			}
		}
		if err := Serve(os.Stdin, os.Stdout, probe); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// child returns a Child that probes dir and uses the given lock file.
func child(t *testing.T, dir, lock string) *Child {
	t.Helper()
	self, err := os.Executable()
	must(t, err)
	// By default the race detector delays the exit by a second, which is as long as Close waits.
	c := NewChild([]string{"/usr/bin/env", "GORACE=atexit_sleep_ms=0", childDir + "=" + dir, self}, lock)
	t.Cleanup(func() { _ = c.Close() })
	return c
}

func short(t *testing.T, d time.Duration) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestHealthyStoragePassesProbe(t *testing.T) {
	dir := t.TempDir()
	c := child(t, dir, filepath.Join(t.TempDir(), "run", "nas.probe"))
	for range 3 {
		must(t, c.Probe(t.Context()))
	}
	if st, err := os.Stat(filepath.Join(dir, ".sauh", "health", "test")); err != nil || st.Size() != probeSize {
		t.Errorf("%v %v", st, err)
	}
	pid := c.running.os.Pid
	must(t, c.Close())
	must(t, c.Close())
	if err := unix.Kill(pid, 0); !errors.Is(err, unix.ESRCH) {
		t.Errorf("process %d is still running: %v", pid, err)
	}
}

func TestFailedProbeReportsError(t *testing.T) {
	c := child(t, "/nowhere/at all", filepath.Join(t.TempDir(), "lock"))
	for range 2 {
		if err := c.Probe(t.Context()); err == nil || err.Error() != "stat /nowhere/at all: no such file or directory" {
			t.Errorf("got %v", err)
		}
	}
}

func TestKilledProbeIsRestarted(t *testing.T) {
	c := child(t, t.TempDir(), filepath.Join(t.TempDir(), "lock"))
	must(t, c.Probe(t.Context()))
	must(t, c.running.os.Kill())
	if err := c.Probe(t.Context()); !errors.Is(err, core.ErrNotProbed) {
		t.Errorf("got %v", err)
	}
	must(t, c.Probe(t.Context()))
}

func TestProbeStartFailureIsReported(t *testing.T) {
	c := NewChild([]string{"/nowhere/sauh"}, filepath.Join(t.TempDir(), "lock"))
	if err := c.Probe(t.Context()); !errors.Is(err, os.ErrNotExist) || !errors.Is(err, core.ErrNotProbed) {
		t.Errorf("got %v", err)
	}
}

// hang mounts a file system on dir on which every call blocks. The returned function makes all calls fail, including
// the blocked ones.
func hang(t *testing.T, dir string) (fail func()) {
	t.Helper()
	if !testutil.Privileged() {
		t.Skip("needs root to mount")
	}
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Skipf("needs /dev/fuse: %v", err)
	}
	if err := unix.Mount("test", dir, "fuse", 0,
		fmt.Sprintf("fd=%d,rootmode=40000,user_id=0,group_id=0", fd)); err != nil {
		_ = unix.Close(fd)
		t.Skipf("needs to mount: %v", err)
	}
	closed := false
	fail = func() {
		if !closed {
			closed = true
			_ = unix.Close(fd)
		}
	}
	t.Cleanup(func() { fail(); _ = unix.Unmount(dir, unix.MNT_DETACH) })
	return fail
}

func TestHungStorageDoesNotBlockAgent(t *testing.T) {
	dir, lock := t.TempDir(), filepath.Join(t.TempDir(), "lock")
	fail := hang(t, dir)
	c := child(t, dir, lock)
	if err := c.Probe(short(t, 300*time.Millisecond)); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v, want the context's error", err)
	}
	// As after a restart of the agent, while the child still hangs.
	other := child(t, dir, lock)
	err := other.Probe(t.Context())
	if !errors.Is(err, model.ErrUnavailable) || !strings.Contains(err.Error(), "still blocked") ||
		other.running != nil {
		t.Errorf("a second process for one storage: %v", err)
	}
	fail()
	line := <-c.running.responses
	if err := parseResponse(line); err == nil || !strings.Contains(err.Error(), "not connected") {
		t.Errorf("late response: %q %v", line, err)
	}
	must(t, unix.Unmount(dir, 0))
	must(t, c.Probe(t.Context())) // the same child, when the storage is back
	must(t, c.Close())
	must(t, other.Probe(t.Context()))
}

func TestChildExitsWithAgent(t *testing.T) {
	c := child(t, t.TempDir(), filepath.Join(t.TempDir(), "lock"))
	must(t, c.Probe(t.Context()))
	must(t, c.running.in.Close()) // as if the agent had exited
	if !c.running.waitExit(time.Minute) {
		t.Error("it is still running")
	}
}

func TestAFullStorageIsNotLost(t *testing.T) {
	if !testutil.Privileged() {
		t.Skip("needs root to mount")
	}
	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=64k"); err != nil {
		t.Skipf("needs to mount: %v", err)
	}
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	if err := os.WriteFile(filepath.Join(dir, "big"), make([]byte, 1<<20), 0o600); !errors.Is(err, unix.ENOSPC) {
		t.Fatal(err)
	}
	must(t, ProbeDir(dir, "n1"))
	must(t, os.Remove(filepath.Join(dir, "big")))
	must(t, ProbeDir(dir, "n1"))
	must(t, unix.Mount("", dir, "", unix.MS_REMOUNT|unix.MS_RDONLY, ""))
	if err := ProbeDir(dir, "n1"); !errors.Is(err, unix.EROFS) {
		t.Errorf("a storage that became read-only: %v", err)
	}
}

func TestProbeProtocol(t *testing.T) {
	var out bytes.Buffer
	n := 0
	probe := func(context.Context) error {
		switch n++; n {
		case 2:
			return errors.New("it is \"gone\"\nfor good")
		case 3:
			return fmt.Errorf("%w: no program", core.ErrNotProbed)
		}
		return nil
	}
	must(t, Serve(strings.NewReader("probe\nprobe\nprobe\n"), &out, probe))
	want := "ok\nerror \"it is \\\"gone\\\"\\nfor good\"\nuntried \"the storage could not be probed: no program\"\n"
	if diff := cmp.Diff(want, out.String()); diff != "" {
		t.Error(diff)
	}
	for line, want := range map[string]string{
		"ok":                      "<nil>",
		`error "it is \"gone\""`:  `it is "gone"`,
		`untried "no memory"`:     "no memory",
		"error it":                `invalid response from the probe: "error it"`,
		"":                        `invalid response from the probe: ""`,
		strings.Repeat("x", 1000): `invalid response from the probe: "` + strings.Repeat("x", 80) + `"`,
	} {
		if got := fmt.Sprint(parseResponse(line)); got != want {
			t.Errorf("%q: %s, want %s", line, got, want)
		}
		if got := errors.Is(parseResponse(line), core.ErrNotProbed); got != strings.HasPrefix(line, "untried") {
			t.Errorf("%q: inconclusive: %v", line, got)
		}
	}
	if err := Serve(strings.NewReader("hello\n"), &out, probe); err == nil {
		t.Error("the prober accepted another request")
	}
}

// This holds both when the probe is closed and when the agent is killed.
func TestAProbeLeavesNoProgramBehind(t *testing.T) {
	for _, killed := range []bool{false, true} {
		file, lock := filepath.Join(t.TempDir(), "pid"), filepath.Join(t.TempDir(), "lock")
		c := child(t, runs+file, lock)
		asked := make(chan error, 1)
		ctx, cancel := context.WithCancel(t.Context())
		go func() { asked <- c.Probe(ctx) }()
		pid := 0
		testutil.Eventually(t, "a program is started", func() bool {
			text, _ := os.ReadFile(file)
			_, err := fmt.Sscanln(string(text), &pid)
			return err == nil
		})
		other := child(t, runs+file, lock)
		if err := other.Probe(t.Context()); err == nil || !strings.Contains(err.Error(), "still blocked") {
			t.Errorf("a second program was started: %v", err)
		}
		cancel()
		<-asked
		if killed {
			must(t, c.running.in.Close()) // as if the agent had exited
			if !c.running.waitExit(time.Minute) {
				t.Error("it is still running")
			}
		} else {
			must(t, c.Close())
		}
		if err := unix.Kill(pid, 0); !errors.Is(err, unix.ESRCH) {
			t.Errorf("program %d is still running: %v", pid, err)
		}
	}
}
