package sys

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

func TestSetSessionNice(t *testing.T) {
	if _, err := os.Stat("/proc/self/autogroup"); err != nil || !testutil.Privileged() {
		t.Skipf("needs root and a kernel that groups processes by sessions: %v", err)
	}
	cmd := exec.Command("sleep", "60")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = cmd.Process.Kill(); _ = cmd.Wait() }()
	for _, nice := range []int{-15, 0} {
		if err := SetSessionNice(cmd.Process.Pid, nice); err != nil {
			t.Fatal(err)
		}
		got, err := os.ReadFile(fmt.Sprintf("/proc/%d/autogroup", cmd.Process.Pid))
		if err != nil {
			t.Fatal(err)
		}
		if want := fmt.Sprintf("nice %d", nice); !strings.HasSuffix(strings.TrimSpace(string(got)), want) {
			t.Errorf("the session's autogroup is %q, want %q", got, want)
		}
	}
}

func TestWeightFailsWithoutCPUController(t *testing.T) {
	if _, err := Cgroup(t.TempDir()).Weight(); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("weight without the cpu controller: %v, want fs.ErrNotExist", err)
	}
}

func TestCgroupCPUWeightRoundTrip(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "cpu.weight"), []byte("100\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := Cgroup(dir).SetCPUWeight(250); err != nil {
		t.Fatal(err)
	}
	if got, err := Cgroup(dir).Weight(); got != 250 || err != nil {
		t.Errorf("weight %d, %v, want 250", got, err)
	}
}
