package guest_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	corememory "sauh.dev/sauh/internal/core/memory"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

func TestGuestsGetWeightsAndLimitsIfControllersExist(t *testing.T) {
	n := agenttest.NewNode(t)
	root := t.TempDir()
	n.Member.Memory.Paths.CgroupRoot = root
	guest := filepath.Join(root, "sauh", "guests", "100")
	testutil.Must(t, os.MkdirAll(guest, 0o700))
	for _, dir := range []string{root, filepath.Join(root, "sauh"), filepath.Join(root, "sauh", "guests")} {
		testutil.Must(t, os.WriteFile(filepath.Join(dir, "cgroup.controllers"), []byte("cpu io memory\n"), 0o600))
		testutil.Must(t, os.WriteFile(filepath.Join(dir, "cgroup.subtree_control"), nil, 0o600))
		testutil.Must(t, os.WriteFile(filepath.Join(dir, "cpu.weight"), nil, 0o600))
	}
	spec := qemu.Spec{VMID: 100, Accel: qemu.KVM, MemoryMiB: 1024}
	testutil.Must(t, qemuvm.LimitMemory(sys.Cgroup(guest), spec, 1024)) // no controller, no error
	for _, name := range []string{"memory.max", "memory.high"} {
		testutil.Must(t, os.WriteFile(filepath.Join(guest, name), nil, 0o600))
	}
	n.Member.Memory.SetupCgroups()
	testutil.Must(t, qemuvm.LimitMemory(sys.Cgroup(guest), spec, 1024))
	got := map[string]string{}
	for _, name := range []string{
		"cpu.weight", "guests/cgroup.subtree_control", "guests/100/memory.high", "guests/100/memory.max",
	} {
		text, err := os.ReadFile(filepath.Join(root, "sauh", name))
		testutil.Must(t, err)
		got[name] = string(text)
	}
	want := map[string]string{
		"cpu.weight": "20", "guests/cgroup.subtree_control": "+memory",
		// 1024 + 32 + 1024 MiB, and 1024 more
		"guests/100/memory.high": "2181038080", "guests/100/memory.max": "3254779904",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("cgroups (-want +got):\n%s", diff)
	}

	spec.Disks = []qemu.Disk{{Format: "qcow2"}, {Format: "qcow2"}, {Format: "raw"}, {Format: "qcow2", ReadOnly: true}}
	testutil.Must(t, qemuvm.LimitMemory(sys.Cgroup(guest), spec, 1024))
	high, err := os.ReadFile(filepath.Join(guest, "memory.high"))
	if want := "2873098240"; err != nil || string(high) != want { // 640 MiB of caches, and a 32nd of that
		t.Errorf("memory.high with two writable qcow2 disks: got %s, %v, want %s", high, err, want)
	}
}

func TestKSMStartsWhenMemoryIsLow(t *testing.T) {
	n := agenttest.NewNode(t)
	dir := t.TempDir()
	for _, name := range []string{"run", "pages_to_scan", "sleep_millisecs"} {
		testutil.Must(t, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
	}
	n.Member.Memory.KSM = sys.KSM(dir)
	for _, step := range []struct {
		available int64
		want      string
	}{{4096, ""}, {1024, "1"}, {4096, "0"}} {
		n.Member.Memory.TuneKSM(corememory.Reading{TotalMiB: 8192, AvailableMiB: step.available, GuestsMiB: 4096})
		if got, err := os.ReadFile(filepath.Join(dir, "run")); err != nil || string(got) != step.want {
			t.Errorf("with %d MiB left: run is %q, %v, want %q", step.available, got, err, step.want)
		}
	}
}

func TestNewAgentStopsKSMStartedByPredecessor(t *testing.T) {
	n := agenttest.NewNode(t)
	dir := t.TempDir()
	for name, value := range map[string]string{
		"run": "1", "pages_sharing": "0", "pages_shared": "0", "full_scans": "0",
	} {
		testutil.Must(t, os.WriteFile(filepath.Join(dir, name), []byte(value), 0o600))
	}
	n.Member.Memory.KSM = sys.KSM(dir)
	n.Member.Memory.TuneKSM(corememory.Reading{TotalMiB: 8192, AvailableMiB: 4096, GuestsMiB: 4096})
	if got, err := os.ReadFile(filepath.Join(dir, "run")); err != nil || string(got) != "0" {
		t.Errorf("run is %q, %v", got, err)
	}
}
