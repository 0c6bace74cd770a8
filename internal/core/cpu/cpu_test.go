package cpu_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/cpu"
)

func TestBaselineIsIntersectionOfNodes(t *testing.T) {
	v3 := append(cpu.Of("x86-64-v3"), "sha-ni", "pcid")
	v4 := append(cpu.Of("x86-64-v4"), "pcid")
	floor := cpu.Of(cpu.Floor)
	for name, c := range map[string]struct {
		accel string
		nodes []cpu.Node
		want  []string
	}{
		"no node has reported": {"kvm", nil, floor},
		"one node":             {"kvm", []cpu.Node{{"kvm", v3}}, v3},
		"different CPUs": {
			"kvm", []cpu.Node{{"kvm", v4}, {"kvm", v3}, {"kvm", v4}}, append(cpu.Of("x86-64-v3"), "pcid"),
		},
		"an older version":                                   {"kvm", []cpu.Node{{"kvm", v4}, {"kvm", nil}}, floor},
		"no migration to a node without working KVM":         {"kvm", []cpu.Node{{"tcg", floor}, {"kvm", v3}}, v3},
		"a guest without KVM may migrate to a node with KVM": {"tcg", []cpu.Node{{"tcg", v3}, {"kvm", v4}}, floor},
	} {
		if diff := cmp.Diff(c.want, cpu.Baseline(c.accel, c.nodes)); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}
}

func TestLevelIncludesLowerLevels(t *testing.T) {
	for _, name := range []string{"x86-64-v2", "x86-64-v2-AES", "x86-64-v3", "x86-64-v4"} {
		if got := cpu.Level(append(cpu.Of(name), "sha-ni")); got != name {
			t.Errorf("%s is treated as %q", name, got)
		}
	}
	withHole := slices.DeleteFunc(cpu.Of("x86-64-v4"), func(f string) bool { return f == "bmi2" })
	if got := cpu.Level(withHole); got != "x86-64-v2-AES" {
		t.Errorf("without bmi2: %q", got)
	}
	if got := cpu.Lacking(cpu.Of("x86-64-v4"), withHole); strings.Join(got, " ") != "bmi2" {
		t.Errorf("lacks %v", got)
	}
	if cpu.Of("Skylake-Server") != nil || cpu.Level(nil) != "" {
		t.Error("an unknown level was accepted")
	}
}

func TestModelStringListsCPUFlags(t *testing.T) {
	if got := cpu.Model(cpu.Of("x86-64-v2")); got != "qemu64,+popcnt,+pni,+sse4.1,+sse4.2,+ssse3" {
		t.Error(got)
	}
	if got := cpu.Model(nil); got != "qemu64" {
		t.Error(got)
	}
}
