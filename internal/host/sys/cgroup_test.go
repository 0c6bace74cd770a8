package sys_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

// newCgroup creates a cgroup that is killed and removed when the test ends.
func newCgroup(t *testing.T) sys.Cgroup {
	t.Helper()
	if !testutil.Privileged() {
		t.Skip("needs root")
	}
	root, err := sys.Cgroup2Root()
	if err != nil {
		t.Skip("needs cgroup v2:", err)
	}
	dir, err := os.MkdirTemp(root, "sauh-sys-test-")
	if err != nil {
		t.Skip("needs a writable cgroup v2:", err)
	}
	c := sys.Cgroup(dir)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if err := errors.Join(c.Kill(), c.WaitEmpty(ctx), c.Remove()); err != nil && !errors.Is(err, fs.ErrNotExist) {
			t.Error(err)
		}
	})
	return c
}

// startCounter starts a process in the cgroup that continuously appends to a file.
func startCounter(t *testing.T, c sys.Cgroup) (file string) {
	t.Helper()
	dir, err := os.Open(string(c))
	if err != nil {
		t.Fatal(err)
	}
	defer dir.Close()
	file = filepath.Join(t.TempDir(), "count")
	cmd := exec.Command("sh", "-c", "while :; do echo x >> "+file+"; sleep 0.005; done")
	cmd.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(dir.Fd())}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	mustGrow(t, file)
	return file
}

func size(file string) int64 {
	info, err := os.Stat(file)
	if err != nil {
		return 0
	}
	return info.Size()
}

// mustGrow waits until the file has grown.
func mustGrow(t *testing.T, file string) {
	t.Helper()
	before := size(file)
	testutil.Eventually(t, file+" grows", func() bool { return size(file) > before })
}

// mustNotGrow checks that the file stays unchanged for a while.
func mustNotGrow(t *testing.T, file string) {
	t.Helper()
	before := size(file)
	<-time.After(150 * time.Millisecond)
	if after := size(file); after != before {
		t.Fatalf("%s grew from %d to %d bytes", file, before, after)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestFreezeStopsAndThawResumesCgroup(t *testing.T) {
	c := newCgroup(t)
	file := startCounter(t, c)
	must(t, c.Freeze())
	awaitFrozen(t, c)
	mustNotGrow(t, file)
	must(t, c.Thaw())
	mustGrow(t, file)
	if frozen, err := c.Frozen(); frozen || err != nil {
		t.Errorf("after the thaw Frozen() = %v, %v", frozen, err)
	}
}

func TestKillEndsAFrozenCgroupAndRemoveThenWorks(t *testing.T) {
	c := newCgroup(t)
	startCounter(t, c)
	must(t, c.Freeze())
	awaitFrozen(t, c)
	if err := c.Remove(); !errors.Is(err, syscall.EBUSY) {
		t.Errorf("removing a populated cgroup: %v, want EBUSY", err)
	}
	must(t, c.Kill())
	must(t, c.WaitEmpty(testutil.Context(t, time.Minute)))
	must(t, c.Remove())
	must(t, c.Remove())
	must(t, c.WaitEmpty(testutil.Context(t, time.Minute)))
	if err := c.Freeze(); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("freezing a cgroup that is gone: %v, want fs.ErrNotExist", err)
	}
}

func TestProcessEnteringFrozenCgroupIsFrozen(t *testing.T) {
	c := newCgroup(t)
	must(t, c.Freeze())
	awaitFrozen(t, c)
	cmd := exec.Command("sleep", "60")
	must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	must(t, c.Add(cmd.Process.Pid))
	awaitFrozen(t, c)
	if got, err := c.Procs(); err != nil || fmt.Sprint(got) != fmt.Sprint([]int{cmd.Process.Pid}) {
		t.Errorf("Procs() = %v, %v", got, err)
	}
}

func TestWaitEndsWithItsContext(t *testing.T) {
	c := newCgroup(t)
	startCounter(t, c)
	if err := c.WaitEmpty(testutil.Context(t, 60*time.Millisecond)); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("WaitEmpty of a populated cgroup = %v", err)
	}
}

func TestCgroupMarkIsSetReadAndCleared(t *testing.T) {
	c := newCgroup(t)
	if _, ok, err := c.Mark("sauh.test"); ok || err != nil {
		t.Fatalf("Mark() of an unmarked cgroup = %v, %v", ok, err)
	}
	value := strings.Repeat("x", 1000)
	must(t, c.SetMark("sauh.test", []byte(value)))
	if got, ok, err := c.Mark("sauh.test"); string(got) != value || !ok || err != nil {
		t.Errorf("Mark() = %d bytes, %v, %v", len(got), ok, err)
	}
	must(t, c.ClearMark("sauh.test"))
	must(t, c.ClearMark("sauh.test"))
	if _, ok, _ := c.Mark("sauh.test"); ok {
		t.Error("a cleared mark is still set")
	}
}

func TestCPUTimeIncludesDescendants(t *testing.T) {
	c := newCgroup(t)
	idle, err := c.CPUTime()
	if err != nil || idle != 0 {
		t.Errorf("a new cgroup has used %s, %v", idle, err)
	}
	below := sys.Cgroup(filepath.Join(string(c), "below"))
	if err := below.Create(); err != nil {
		t.Fatal(err)
	}
	startCounter(t, below)
	testutil.Eventually(t, "the cgroup has used CPU time", func() bool {
		used, err := c.CPUTime()
		if err != nil {
			t.Fatal(err)
		}
		return used > 0
	})
	if _, err := sys.Cgroup(filepath.Join(string(c), "none")).CPUTime(); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a missing cgroup: %v", err)
	}
}

func TestCPUTimeRequiresValidCPUStat(t *testing.T) {
	dir := t.TempDir()
	for text, want := range map[string]time.Duration{
		"usage_usec 1500\nuser_usec 3\n": 1500 * time.Microsecond, "user_usec 3\n": -1, "usage_usec x\n": -1,
	} {
		if err := os.WriteFile(filepath.Join(dir, "cpu.stat"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := sys.Cgroup(dir).CPUTime(); got != max(want, 0) || (err != nil) != (want < 0) {
			t.Errorf("%q: %s, %v", text, got, err)
		}
	}
}

func TestProcessMemoryIsReported(t *testing.T) {
	if got, err := sys.ProcessMemory(os.Getpid()); err != nil || got < 1<<20 || got > 1<<34 {
		t.Errorf("%d bytes, %v", got, err)
	}
	if _, err := sys.ProcessMemory(1 << 30); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a missing process: %v", err)
	}
}

func TestBootTimeAdvancesAndTheBootIDDoesNot(t *testing.T) {
	a, b := sys.BootTime(), sys.BootTime()
	if a <= 0 || b < a {
		t.Errorf("BootTime() went from %v to %v", a, b)
	}
	id, err := sys.BootID()
	again, _ := sys.BootID()
	if err != nil || len(id) != 36 || id != again {
		t.Errorf("BootID() = %q then %q, %v", id, again, err)
	}
}

func TestNonWatchdogDeviceIsRefused(t *testing.T) {
	file := filepath.Join(t.TempDir(), "watchdog")
	must(t, os.WriteFile(file, nil, 0o600))
	for path, want := range map[string]string{file: "WDIOC_GETSUPPORT", file + "x": "no such file"} {
		if _, err := sys.OpenWatchdog(path, time.Minute); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("OpenWatchdog(%s) = %v, want %q", path, err, want)
		}
	}
	if err := new(sys.Watchdog).SetTimeout(1500 * time.Millisecond); err == nil ||
		!strings.Contains(err.Error(), "whole") {
		t.Errorf("a timeout of 1.5 s: %v", err)
	}
}

func awaitFrozen(t *testing.T, c sys.Cgroup) {
	t.Helper()
	testutil.Eventually(t, "the cgroup is frozen", func() bool {
		frozen, err := c.Frozen()
		must(t, err)
		return frozen
	})
}
