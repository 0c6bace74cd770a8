package agent

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	corememory "sauh.dev/sauh/internal/core/memory"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/vm/qemu"
)

// A node of 8 GiB on which a guest of 4 GiB runs is asked for 4 GiB more, by a start, by a migration, and for a guest that grows.
func TestMemoryThatOthersHaveIsRefusedInTheSameWordsEverywhere(t *testing.T) {
	n, _, d := startNode(t)
	n.leased(1)
	n.m.memory.total = func() (int64, int64, error) { return 8 << 30, 8 << 30, nil }
	other := aRunningGuest()
	other.VMID, other.MemoryMiB = 101, 4096
	n.put(model.GuestConfigKey("n1", 101), "memory: 512\n") // for its next start
	n.runsAs(other)
	file := "memory: 4096\n"
	n.put(model.GuestConfigKey("n1", 100), file)
	d.take()

	const why = "n1 has 3072 MiB free of 8192 MiB (4096 MiB configured, 1024 MiB reserved), the guest needs 4096 MiB"
	arriving := aRunningGuest()
	arriving.MemoryMiB = 4096
	r := checkRequest{VMID: 100, Config: []byte(file), Running: true, Machine: mustJSON(arriving)}
	asked := map[string]func() error{
		"a start":     func() error { return n.start(100) },
		"a migration": func() error { _, err := n.m.arrivals.check(t.Context(), "n2", r); return err },
		"more memory": func() error { _, err := n.m.memory.admit(100, 4096); return err },
	}
	for what, ask := range asked {
		if err := ask(); err == nil || !strings.Contains(err.Error(), why) || !strings.Contains(err.Error(), "memory-overcommit") {
			t.Errorf("%s: %v", what, err)
		}
	}
	if did := d.take(); len(did) > 0 {
		t.Errorf("what was refused did something: %v", did)
	}
	release, err := n.m.memory.admit(101, 7168)
	if err != nil {
		t.Fatalf("a guest's own memory counts against it: %v", err)
	}
	release()
	n.put(datacenterKey, "memory-overcommit: 150\n")
	n.follow()
	if err := n.start(100); err == nil || !slices.Contains(d.take(), "qemu") {
		t.Errorf("with over-commit QEMU was not run: %v", err)
	}
	release, err = n.m.memory.admit(102, 4096)
	must(t, err)
	if _, err := n.m.memory.admit(103, 4096); err == nil {
		t.Error("two starts at once were given the same memory")
	}
	release()
	if _, err := n.m.memory.admit(103, 4096); err != nil {
		t.Errorf("the memory of a start that is over: %v", err)
	}
}

func TestGuestsAreWeighedAndBoundedWhereCgroupsCan(t *testing.T) {
	n := newNode(t)
	root := t.TempDir()
	n.m.memory.paths.CgroupRoot = root
	guest := filepath.Join(root, "sauh", "guests", "100")
	must(t, os.MkdirAll(guest, 0o700))
	for _, dir := range []string{root, filepath.Join(root, "sauh"), filepath.Join(root, "sauh", "guests")} {
		must(t, os.WriteFile(filepath.Join(dir, "cgroup.controllers"), []byte("cpu io memory\n"), 0o600))
		must(t, os.WriteFile(filepath.Join(dir, "cgroup.subtree_control"), nil, 0o600))
		must(t, os.WriteFile(filepath.Join(dir, "cpu.weight"), nil, 0o600))
	}
	spec := qemu.Spec{VMID: 100, Accel: qemu.KVM, MemoryMiB: 1024}
	must(t, n.m.memory.bound(spec, 1024)) // no controller, no error
	for _, name := range []string{"memory.max", "memory.high"} {
		must(t, os.WriteFile(filepath.Join(guest, name), nil, 0o600))
	}
	n.m.memory.weigh()
	must(t, n.m.memory.bound(spec, 1024))
	got := map[string]string{}
	for _, name := range []string{"cpu.weight", "guests/cgroup.subtree_control", "guests/100/memory.high", "guests/100/memory.max"} {
		text, err := os.ReadFile(filepath.Join(root, "sauh", name))
		must(t, err)
		got[name] = string(text)
	}
	want := map[string]string{
		"cpu.weight": "20", "guests/cgroup.subtree_control": "+memory",
		"guests/100/memory.high": "2181038080", "guests/100/memory.max": "3254779904", // 1024 + 32 + 1024 MiB, and 1024 more
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("cgroups (-want +got):\n%s", diff)
	}
}

func TestEqualMemoryIsMergedWhenLittleIsLeft(t *testing.T) {
	n := newNode(t)
	dir := t.TempDir()
	for _, name := range []string{"run", "pages_to_scan", "sleep_millisecs"} {
		must(t, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
	}
	n.m.memory.ksm = sys.KSM(dir)
	for _, step := range []struct {
		available int64
		want      string
	}{{4096, ""}, {1024, "1"}, {4096, "0"}} {
		n.m.memory.merge(corememory.Reading{TotalMiB: 8192, AvailableMiB: step.available, GuestsMiB: 4096})
		if got, err := os.ReadFile(filepath.Join(dir, "run")); err != nil || string(got) != step.want {
			t.Errorf("with %d MiB left: run is %q, %v, want %q", step.available, got, err, step.want)
		}
	}
}

func TestANewAgentEndsTheMergingThatTheOneBeforeItBegan(t *testing.T) {
	n := newNode(t)
	dir := t.TempDir()
	for name, value := range map[string]string{"run": "1", "pages_sharing": "0", "pages_shared": "0", "full_scans": "0"} {
		must(t, os.WriteFile(filepath.Join(dir, name), []byte(value), 0o600))
	}
	n.m.memory.ksm = sys.KSM(dir)
	n.m.memory.merge(corememory.Reading{TotalMiB: 8192, AvailableMiB: 4096, GuestsMiB: 4096})
	if got, err := os.ReadFile(filepath.Join(dir, "run")); err != nil || string(got) != "0" {
		t.Errorf("run is %q, %v", got, err)
	}
}
