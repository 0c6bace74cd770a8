package qemu

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os/exec"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/cpu"
	"sauh.dev/sauh/internal/core/model"
)

// cpuModelQuery makes a QEMU without a machine report the features of the CPU model max and exit.
const cpuModelQuery = `{"execute":"qmp_capabilities"}
{"execute":"query-cpu-model-expansion","arguments":{"type":"static","model":{"name":"max"}}}
{"execute":"quit"}
`

// svmFeatures are QEMU's names for the bits of CPUID leaf 0x8000000A, which a guest without svm does not see.
const svmFeatures = "npt lbrv svm-lock nrip-save tsc-scale vmcb-clean flushbyasid decodeassists pause-filter " +
	"pfthreshold avic v-vmsave-vmload vgif vnmi svme-addr-chk"

// HostCPU is the CPU that a guest with the model host or max gets on a node. The zero value means that it is unknown.
type HostCPU struct {
	Vendor string `json:"vendor"`
	// Features are all that QEMU has a name for, in sorted order.
	Features []string `json:"features"`
}

// Compared returns the subset of [cpu.Features] that c has, or nil if c is unknown.
func (c HostCPU) Compared() []string {
	if c.Features == nil {
		return nil
	}
	return slices.DeleteFunc(cpu.Features(), func(f string) bool { return !slices.Contains(c.Features, f) })
}

// CheckMoveTo returns an error if a guest that has run with the -cpu value arg on c would lose something on target.
// QEMU itself enforces the features of all models but host and max, which are simply those of each node.
func (c HostCPU) CheckMoveTo(target HostCPU, arg string) error {
	flags := strings.Split(arg, ",")
	if flags[0] != "host" && flags[0] != "max" || c.Features == nil || target.Features == nil {
		return nil
	}
	if c.Vendor != target.Vendor {
		return fmt.Errorf("the guest has cpu: %s from the vendor %s, and the target's CPUs are from %s",
			flags[0], c.Vendor, target.Vendor)
	}
	lacks := slices.DeleteFunc(cpu.Lacking(c.Features, target.Features), func(f string) bool {
		return slices.Contains(flags, "-"+f) || strings.HasPrefix(f, "vmx-") && slices.Contains(flags, "-vmx") ||
			slices.Contains(strings.Fields(svmFeatures), f) && slices.Contains(flags, "-svm")
	})
	if len(lacks) > 0 {
		return fmt.Errorf("the guest has cpu: %s, and the target's CPUs lack %s", flags[0], strings.Join(lacks, ", "))
	}
	return nil
}

// ProbeCPU returns what this node offers with an accelerator. It runs QEMU for 0.2 s.
func ProbeCPU(ctx context.Context, accel string) (HostCPU, error) {
	cmd := exec.CommandContext(ctx, Binary, "-machine", "none", "-nodefaults", "-no-user-config", "-display", "none",
		"-accel", accel, "-qmp", "stdio")
	cmd.Stdin = strings.NewReader(cpuModelQuery)
	out, err := cmd.Output()
	if err != nil {
		return HostCPU{}, fmt.Errorf("query QEMU for CPU features: %w", err)
	}
	return parseFeatures(out)
}

func parseFeatures(out []byte) (c HostCPU, err error) {
	for d := json.NewDecoder(bytes.NewReader(out)); ; {
		var m struct {
			Return struct {
				Model struct {
					Props map[string]any `json:"props"`
				} `json:"model"`
			} `json:"return"`
		}
		if err := d.Decode(&m); errors.Is(err, io.EOF) {
			return c, model.Errorf(model.ErrUnavailable, "QEMU did not report its CPU features")
		} else if err != nil {
			return c, fmt.Errorf("parse QEMU CPU features: %w", err)
		}
		if props := m.Return.Model.Props; props != nil {
			c.Vendor, _ = props["vendor"].(string)
			c.Features = slices.DeleteFunc(slices.Sorted(maps.Keys(props)), func(f string) bool {
				return props[f] != true
			})
			return c, nil
		}
	}
}

// filterFeatures returns the features for which lookup returns true.
func filterFeatures(lookup func(string) (any, error)) ([]string, error) {
	out := []string{}
	for _, f := range cpu.Features() {
		has, err := lookup(f)
		if err != nil {
			return nil, err
		}
		if has == true {
			out = append(out, f)
		}
	}
	return out, nil
}

// cpuidWord identifies a CPUID register that holds feature bits.
type cpuidWord struct {
	Leaf     uint32 `json:"cpuid-input-eax"`
	Subleaf  uint32 `json:"cpuid-input-ecx"`
	Register string `json:"cpuid-register"`
}

// bits returns the CPUID bit of each of [cpu.Features], according to the Intel and AMD manuals.
func bits() map[cpuidWord]map[string]uint {
	return map[cpuidWord]map[string]uint{
		{Leaf: 1, Register: "ECX"}: {
			"pni": 0, "pclmulqdq": 1, "ssse3": 9, "fma": 12, "cx16": 13, "pcid": 17, "sse4.1": 19, "sse4.2": 20,
			"movbe": 22, "popcnt": 23, "aes": 25,
			"xsave": 26, "avx": 28, "f16c": 29, "rdrand": 30,
		},
		{Leaf: 7, Register: "EBX"}: {
			"fsgsbase": 0, "bmi1": 3, "avx2": 5, "smep": 7, "bmi2": 8, "erms": 9, "invpcid": 10, "avx512f": 16,
			"avx512dq": 17, "rdseed": 18, "adx": 19,
			"smap": 20, "avx512ifma": 21, "clflushopt": 23, "clwb": 24, "avx512cd": 28, "sha-ni": 29, "avx512bw": 30,
			"avx512vl": 31,
		},
		{Leaf: 7, Register: "ECX"}: {
			"avx512vbmi": 1, "umip": 2, "avx512vbmi2": 6, "gfni": 8, "vaes": 9, "vpclmulqdq": 10, "avx512vnni": 11,
			"avx512bitalg":     12,
			"avx512-vpopcntdq": 14, "rdpid": 22,
		},
		{Leaf: 7, Register: "EDX"}:               {"fsrm": 4, "md-clear": 10, "spec-ctrl": 26, "stibp": 27, "ssbd": 31},
		{Leaf: 0xd, Subleaf: 1, Register: "EAX"}: {"xsaveopt": 0, "xsavec": 1, "xgetbv1": 2},
		{Leaf: 0x80000001, Register: "ECX"}:      {"lahf-lm": 0, "abm": 5, "3dnowprefetch": 8},
		{Leaf: 0x80000001, Register: "EDX"}:      {"pdpe1gb": 26, "rdtscp": 27},
		{Leaf: 0x80000008, Register: "EBX"}:      {"ibpb": 12, "amd-stibp": 15, "amd-ssbd": 24, "virt-ssbd": 25},
	}
}

// CPUFeatures returns the subset of [cpu.Features] that the guest's vCPUs actually have, regardless of the model name.
// It reads all feature words at once, because one query per feature added 60 ms to every migration.
func (p *Process) CPUFeatures(ctx context.Context) ([]string, error) {
	var cpus []struct {
		Path string `json:"qom-path"`
	}
	if err := p.Execute(ctx, "query-cpus-fast", nil, &cpus); err != nil {
		return nil, err
	}
	if len(cpus) == 0 {
		return nil, nil
	}
	var words []struct {
		cpuidWord
		Bits uint32 `json:"features"`
	}
	if err := p.Execute(ctx, "qom-get", map[string]string{"path": cpus[0].Path, "property": "feature-words"},
		&words); err != nil {
		return nil, err
	}
	has := map[string]bool{}
	for _, w := range words {
		for f, bit := range bits()[w.cpuidWord] {
			has[f] = w.Bits>>bit&1 == 1
		}
	}
	return filterFeatures(func(f string) (any, error) { return has[f], nil })
}
