package qemu

import (
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/vm/qmp"
	"sauh.dev/sauh/internal/vm/qmp/qmptest"
)

const hotplugConfig = "cores: 2\nsockets: 2\nhotplug: cpu,memory\nnuma: 1\nkvm: 0\n"

// applySteps changes s step by step and returns the devices by which the steps differ.
func applySteps(t *testing.T, s Spec, step func(Spec) (Spec, string, error)) (Spec, []string) {
	t.Helper()
	var ids []string
	for {
		next, id, err := step(s)
		if err != nil {
			t.Fatal(err)
		}
		if id == "" {
			return s, ids
		}
		if method := s.ChangeMethod(next, id); method != Replug {
			t.Fatalf("%s: way %d", id, method)
		}
		s, ids = next, append(ids, id)
	}
}

func TestResizedVMEqualsFreshlyStartedVM(t *testing.T) {
	small, err := fromText(t, hotplugConfig+"vcpus: 1\nmemory: 1024\n")
	if err != nil {
		t.Fatal(err)
	}
	big, err := fromText(t, hotplugConfig+"memory: 2560\n")
	if err != nil {
		t.Fatal(err)
	}
	s, cpus := applySteps(t, small, func(s Spec) (Spec, string, error) { return s.NextCPUStep(4) })
	s, modules := applySteps(t, s, func(s Spec) (Spec, string, error) { return s.NextMemoryStep(2560) })
	if diff := cmp.Diff(big, s); diff != "" {
		t.Errorf("grown (-want +got):\n%s", diff)
	}
	if diff := cmp.Diff([]string{"cpu2", "cpu3", "cpu4", "dimm0", "dimm1", "dimm2"},
		append(cpus, modules...)); diff != "" {
		t.Errorf("plugged in (-want +got):\n%s", diff)
	}
	s, modules = applySteps(t, s, func(s Spec) (Spec, string, error) { return s.NextMemoryStep(1024) })
	s, cpus = applySteps(t, s, func(s Spec) (Spec, string, error) { return s.NextCPUStep(1) })
	if diff := cmp.Diff(small, s); diff != "" {
		t.Errorf("shrunk again (-want +got):\n%s", diff)
	}
	if diff := cmp.Diff([]string{"dimm2", "dimm1", "dimm0", "cpu4", "cpu3", "cpu2"},
		append(modules, cpus...)); diff != "" {
		t.Errorf("unplugged (-want +got):\n%s", diff)
	}
}

func TestDIMMSizeGrowsWithMemory(t *testing.T) {
	for mib, want := range map[int64]int{
		1024: 0, 1536: 1, 1024 + 32*512: 32, 1024 + 32*512 + 1024: 33, 1024 + 32*512 + 32*1024 + 2048: 65,
	} {
		if n, size := dimmsFor(mib); n != want || size != mib {
			t.Errorf("%d MiB: %d modules, %d MiB", mib, n, size)
		}
	}
}

func TestCheckCPUsAndMemoryRejectsInvalidSizes(t *testing.T) {
	for text, want := range map[string]string{
		"vcpus: 3\ncores: 2\n":                        "vcpus: 3 vCPUs exceed the maximum of 2",
		hotplugConfig + "memory: 512\n":               "512 MiB is below the minimum: use 1024 or more",
		hotplugConfig + "memory: 1300\n":              "1300 MiB is not a whole number of DIMMs: use 1024 or 1536",
		hotplugConfig + "memory: 1048576\n":           "the CPU supports at most 524288 MiB",
		hotplugConfig + "numa0: cpus=0-3\n":           "incompatible with a fixed memory layout in numa0",
		hotplugConfig + "hugepages: 1024\n":           "incompatible with hugepages",
		hotplugConfig + "acpi: 0\n":                   "requires ACPI",
		hotplugConfig + "memory: 2048\n":              "",
		"hotplug: memory\nmemory: 300\n":              "", // memory hotplug needs numa
		hotplugConfig + "cpu: host\n":                 "512 MiB is below the minimum",
		hotplugConfig + "cpu: host\nmemory: 262144\n": "at most",
	} {
		g, err := pveconf.ParseGuest([]byte(text))
		if err != nil {
			t.Fatal(err)
		}
		err = CheckCPUsAndMemory(g)
		if (err == nil) != (want == "") ||
			err != nil && (!errors.Is(err, model.ErrInvalid) || !strings.Contains(err.Error(), want)) {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}
}

func TestResizeFailsWithoutHotplug(t *testing.T) {
	s, err := fromText(t, "cores: 4\nvcpus: 2\nmemory: 1024\n")
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := s.NextCPUStep(3); err == nil || !strings.Contains(err.Error(), "cpu hotplug was not enabled") {
		t.Errorf("vCPUs: %v", err)
	}
	if _, _, err := s.NextMemoryStep(2048); err == nil ||
		!strings.Contains(err.Error(), "memory hotplug was not enabled") {
		t.Errorf("memory: %v", err)
	}
	if _, id, err := s.NextCPUStep(2); id != "" || err != nil {
		t.Errorf("resize to the current size: %q %v", id, err)
	}
}

// A memory state saved before CPU and memory hotplug existed needs a machine without them.
func TestOldMemoryStateGetsOldMachine(t *testing.T) {
	const sizes = "machine: pc-i440fx-9.2\ncores: 2\nsockets: 2\nvcpus: 3\nnuma: 1\nmemory: 2048\n"
	then, err := fromText(t, sizes)
	if err != nil {
		t.Fatal(err)
	}
	now, err := fromText(t, sizes+"hotplug: cpu,memory\n")
	if err != nil {
		t.Fatal(err)
	}
	got, err := now.ForSavedState(t.Context(), then.Machine, then.CPU, node1{})
	if err != nil {
		t.Fatal(err)
	}
	then.Incoming, then.Paused = true, true
	then.Globals = []string{"PIIX4_PM.disable_s3=1", "PIIX4_PM.disable_s4=1"} // all that older versions set
	if diff := cmp.Diff(Argv(then), Argv(got)); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

// sizesOf returns the vCPUs and DIMMs that QEMU reports.
func sizesOf(t *testing.T, p *Process) string {
	t.Helper()
	var cpus []struct {
		Props map[string]int `json:"props"`
	}
	var modules []struct {
		Data map[string]any `json:"data"`
	}
	if err := errors.Join(p.Execute(t.Context(), "query-cpus-fast", nil, &cpus),
		p.Execute(t.Context(), "query-memory-devices", nil, &modules)); err != nil {
		t.Fatal(err)
	}
	for _, m := range modules {
		delete(m.Data, "hotplugged") // the only difference from a fresh start
	}
	text, err := json.Marshal([]any{cpus, modules})
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// Uses a real QEMU without an OS: the VM grows, migrates, and shrinks on the target.
func TestVMGrowsMigratesAndShrinks(t *testing.T) {
	b := newTestbed(t)
	g, err := pveconf.ParseGuest(
		[]byte(hotplugConfig + "vcpus: 1\nmemory: 1024\nvirtio0: nas:100/a.raw\nscsi1: nas:100/b.raw\nscsihw: " +
			"virtio-scsi-pci\nvga: none\n"),
	)
	if err != nil {
		t.Fatal(err)
	}
	s, err := FromConfig(t.Context(), 100, g, b.runDir, TCG, thisNode{t, b.runDir})
	if err != nil {
		t.Fatal(err)
	}
	s.Paused = true
	p, err := Start(t.Context(), s, b.group(100))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { kill(t, p) })
	change := func(p *Process, step func(Spec) (Spec, string, error)) {
		t.Helper()
		for {
			next, id, err := step(p.Spec())
			if err != nil {
				t.Fatal(err)
			}
			if id == "" {
				return
			}
			if err := p.Change(t.Context(), next, id); err != nil {
				t.Fatalf("%s: %v", id, err)
			}
		}
	}
	change(p, func(s Spec) (Spec, string, error) { return s.NextCPUStep(3) })
	change(p, func(s Spec) (Spec, string, error) { return s.NextMemoryStep(2048) })
	if matches, err := p.MatchesSpec(t.Context()); !matches || err != nil {
		t.Errorf("the VM does not match its Spec: %v", err)
	}
	has := sizesOf(t, p)
	there := startTarget(t, b, p.Spec())
	if diff := cmp.Diff(has, sizesOf(t, there)); diff != "" {
		t.Errorf("the target (-source +target):\n%s", diff)
	}
	migrateGuest(t, p, there)
	if err := p.Quit(t.Context()); err != nil {
		t.Fatal(err)
	}
	qmptest.Eject(t, there.Spec().SpareSocket())
	change(there, func(s Spec) (Spec, string, error) { return s.NextCPUStep(1) })
	change(there, func(s Spec) (Spec, string, error) { return s.NextMemoryStep(1024) })
	devices, err := there.devices(t.Context())
	if err != nil || slices.ContainsFunc(devices, func(d string) bool {
		return strings.HasPrefix(d, "cpu") || strings.HasPrefix(d, "dimm")
	}) {
		t.Errorf("the VM still has %v %v", devices, err)
	}
}

func TestUnplugEventsAreInterpreted(t *testing.T) {
	for _, c := range []struct {
		name, data string
		want       unplugResult
	}{
		{"DEVICE_DELETED", `{"device":"dimm0","path":"/machine/peripheral/dimm0"}`, unplugDone},
		{"DEVICE_DELETED", `{"device":"dimm1"}`, unplugUnknown},
		{"DEVICE_UNPLUG_GUEST_ERROR", `{"device":"dimm0"}`, unplugRefused},
		{
			"ACPI_DEVICE_OST", `{"info":{"device":"dimm0","slot":"0","slot-type":"DIMM","source":3,"status":1}}`,
			unplugRefused,
		},
		{
			"ACPI_DEVICE_OST", `{"info":{"device":"dimm0","slot":"0","slot-type":"DIMM","source":3,"status":132}}`,
			unplugUnknown,
		},
		{
			"ACPI_DEVICE_OST", `{"info":{"device":"dimm0","slot":"0","slot-type":"DIMM","source":1,"status":1}}`,
			unplugUnknown,
		},
		{
			"ACPI_DEVICE_OST", `{"info":{"device":"dimm1","slot":"0","slot-type":"DIMM","source":3,"status":1}}`,
			unplugUnknown,
		},
	} {
		if got := unplugResultOf(qmp.Event{Name: c.name, Data: json.RawMessage(c.data)}, "dimm0"); got != c.want {
			t.Errorf("%s %s: %d, want %d", c.name, c.data, got, c.want)
		}
	}
}
