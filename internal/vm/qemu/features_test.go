package qemu

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/cpu"
	"sauh.dev/sauh/internal/core/model"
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
	if diff := cmp.Diff([]string{"popcnt", "aes"}, got); err != nil || diff != "" {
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
	offers, err := OfferedFeatures(t.Context(), TCG)
	if err != nil {
		t.Fatal(err)
	}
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
