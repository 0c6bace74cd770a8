package sys

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

// fakeCPUCgroup returns a directory that looks like a cgroup with the cpu controller.
func fakeCPUCgroup(t *testing.T) Cgroup {
	t.Helper()
	dir := t.TempDir()
	for _, f := range []string{"cpu.max", "cpu.weight"} {
		if err := os.WriteFile(filepath.Join(dir, f), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return Cgroup(dir)
}

func TestShareCPUSetsLimitAndWeight(t *testing.T) {
	for _, c := range []struct {
		cpus            float64
		weight          int64
		max, wantWeight string
	}{
		{1.5, 2048, "150000 100000", "2048"}, {0, 0, "max 100000", "100"}, {0, 262144, "max 100000", "10000"},
	} {
		g := fakeCPUCgroup(t)
		if err := g.ShareCPU(c.cpus, c.weight); err != nil {
			t.Fatal(err)
		}
		for file, want := range map[string]string{"cpu.max": c.max, "cpu.weight": c.wantWeight} {
			if got, err := os.ReadFile(filepath.Join(string(g), file)); err != nil || string(got) != want {
				t.Errorf("%v CPUs, weight %d: %s contains %q, want %q (%v)", c.cpus, c.weight, file, got, want, err)
			}
		}
	}
	if err := Cgroup(t.TempDir()).ShareCPU(1, 0); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("without the controller: %v", err)
	}
}

func TestAProcessIsPinned(t *testing.T) {
	sleep := exec.Command("sleep", "60")
	if err := sleep.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = sleep.Process.Kill(); _ = sleep.Wait() }()
	if err := PinProcess(sleep.Process.Pid, []int{0}); err != nil {
		t.Fatal(err)
	}
	var set unix.CPUSet
	if err := unix.SchedGetaffinity(sleep.Process.Pid, &set); err != nil || set.Count() != 1 || !set.IsSet(0) {
		t.Errorf("the process may run on %d CPUs: %v", set.Count(), err)
	}
}
