package qemu

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/cpu"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

func TestBaselineCPUHasFeaturesOfAllNodes(t *testing.T) {
	for text, want := range map[string]string{
		"cpu: sauh\n":               "qemu64,+aes",
		"cpu: sauh,flags=-aes\n":    "qemu64,+aes,-aes",
		"cpu: x86-64-v2\n":          "qemu64,+popcnt,+pni,+sse4.1,+sse4.2,+ssse3",
		"cpu: Skylake-Client-v4 \n": "Skylake-Client-v4",
	} {
		if s, err := fromText(t, text); err != nil || s.CPU != want {
			t.Errorf("%q: got %s, %v, want %s", text, s.CPU, err, want)
		}
	}
}

func TestFeaturesAreParsedFromQEMUOutput(t *testing.T) {
	got, err := parseFeatures([]byte(`{"QMP": {"version": {}}}
{"return": {}}
{"return": {"model": {"name": "max", "props": {"aes": true, "avx512f": false, "level": 13, "popcnt": true, "svm": true}}}}
{"return": {}}`))
	if diff := cmp.Diff([]string{"popcnt", "aes"}, got.Compared()); err != nil || diff != "" {
		t.Errorf("%v (-want +got):\n%s", err, diff)
	}
	if _, err := parseFeatures([]byte(`{"return": {}}`)); err == nil {
		t.Error("a response without features was accepted")
	}
}

func TestCPUFeaturesUseQEMUNames(t *testing.T) {
	b := newTestbed(t)
	s := b.spec(model.VMID(100))
	for _, features := range [][]string{cpu.Of(cpu.Floor), nil} {
		s.CPU = "max"
		if features != nil {
			s.CPU = cpu.Model(features)
		}
		p := b.start(t, s)
		got, err := p.CPUFeatures(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		want, err := filterFeatures(func(f string) (has any, err error) {
			err = p.Execute(t.Context(), "qom-get",
				map[string]string{"path": "/machine/unattached/device[0]", "property": f}, &has)
			return has, err
		})
		if diff := cmp.Diff(want, got); err != nil || diff != "" {
			t.Errorf("%s: %v (-want +got):\n%s", s.CPU, err, diff)
		}
		if err := p.Kill(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	var known int
	for _, names := range bits() {
		known += len(names)
	}
	if known != len(cpu.Features()) {
		t.Errorf("%d features have a bit and %d are compared", known, len(cpu.Features()))
	}
}

func TestGuestReportsCPUFeaturesAndDirtyRate(t *testing.T) {
	b := newTestbed(t)
	host, err := ProbeCPU(t.Context(), TCG)
	if err != nil || host.Vendor == "" || len(cpu.Lacking([]string{"la57", "pku", "svm"}, host.Features)) > 0 {
		t.Fatal(host, err)
	}
	offers := host.Compared()
	want := cpu.Of(cpu.Floor)
	s := b.spec(model.VMID(100))
	s.CPU = cpu.Model(want)
	p := b.start(t, s)
	has, err := p.CPUFeatures(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if lacks, more := cpu.Lacking(want, has), cpu.Lacking(has, offers); len(lacks)+len(more) > 0 ||
		len(has) >= len(offers) {
		t.Errorf("the guest has %v: lacks %v, and has %v that is not offered", has, lacks, more)
	}
	if rate, err := p.DirtyRate(t.Context()); err != nil || rate != 0 {
		t.Errorf("a guest that never ran dirties %d MiB a second, %v", rate, err)
	}
}

func TestTheHostModelMovesOnlyToACPUWithAllItsFeatures(t *testing.T) {
	intel := func(features string) HostCPU { return HostCPU{"GenuineIntel", strings.Fields(features)} }
	amd := func(features string) HostCPU { return HostCPU{"AuthenticAMD", strings.Fields(features)} }
	newer, older := intel("aes amx-tile vmx vmx-ept"), intel("aes vmx vmx-ept")
	for _, c := range []struct {
		from, to  HostCPU
		arg, want string
	}{
		{newer, older, "host,enforce", "lack amx-tile"},
		{newer, older, "max", "lack amx-tile"},
		{older, HostCPU{"AuthenticAMD", older.Features}, "host", "are from AuthenticAMD"},
		{older, intel("aes"), "host", "lack vmx, vmx-ept"},
		{older, intel("aes"), "host,-vmx", "<nil>"},
		{amd("aes npt svm vgif"), amd("aes npt svm"), "host", "lack vgif"},
		{amd("aes npt svm vgif"), amd("aes"), "host,-svm", "<nil>"},
		{amd("aes npt svm vaes"), amd("aes"), "host,-svm", "lack vaes"},
		{older, newer, "host", "<nil>"},
		{newer, older, "Icelake-Server,enforce", "<nil>"},
		{HostCPU{}, older, "host", "<nil>"},
		{newer, HostCPU{}, "host", "<nil>"},
	} {
		if got := fmt.Sprint(c.from.CheckMoveTo(c.to, c.arg)); !strings.HasSuffix(got, c.want) {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

type narrowNode struct {
	node1
	bits int
}

func (n narrowNode) Host() Host { return Host{AddressBits: n.bits} }

func TestHotpluggedMemoryFitsTheHostsAddressSpace(t *testing.T) {
	for _, c := range []struct {
		accel, conf string
		bits        int
		wantGiB     int64
	}{
		{KVM, "memory: 2048", 39, 128},
		{KVM, "memory: 2048", 46, 512},
		{KVM, "memory: 2048", 0, 512},
		{TCG, "memory: 2048", 39, 512},
		{KVM, "memory: 246784", 39, 512},
	} {
		g := testutil.Value(pveconf.ParseGuest([]byte("numa: 1\nhotplug: memory\n" + c.conf + "\n")))(t)
		s, err := FromConfig(t.Context(), 100, g, "/run", c.accel, narrowNode{bits: c.bits})
		if err != nil || s.MaxMemoryMiB>>10 != c.wantGiB {
			t.Errorf("%+v: got %d GiB, %v", c, s.MaxMemoryMiB>>10, err)
		}
	}
	if bits := ProbeHost().AddressBits; bits < 36 || bits > 64 {
		t.Errorf("this machine has %d address bits", bits)
	}
}

func TestAMemoryStateKeepsItsMaximumMemoryOnAnyNode(t *testing.T) {
	const conf = "machine: pc-i440fx-9.2\nnuma: 1\nhotplug: memory\nmemory: 2048\ncpu: "
	for _, options := range []string{"qemu64", "host", "qemu64,phys-bits=42", "qemu64,phys-bits=host"} {
		g := testutil.Value(
			pveconf.ParseGuest([]byte(conf + options + "\n")),
		)(t)
		// 0 is like 0.2.0, which ignored the width
		for _, bits := range [][2]int{{39, 46}, {46, 39}, {36, 46}, {0, 39}} {
			from, to := narrowNode{bits: bits[0]}, narrowNode{bits: bits[1]}
			saved := testutil.Value(FromConfig(t.Context(), 100, g, "/run", KVM, from))(t)
			fresh := testutil.Value(FromConfig(t.Context(), 100, g, "/run", KVM, to))(t)
			got := testutil.Value(fresh.ForSavedState(t.Context(), saved.Machine, saved.CPU, to))(t)
			if got.MaxMemoryMiB != saved.MaxMemoryMiB || got.MaxMemoryMiB == 0 {
				t.Errorf("%s, %d bits: saved with %d MiB, resumed with %d",
					options, bits, saved.MaxMemoryMiB, got.MaxMemoryMiB)
			}
		}
	}
}
