package qemu

import (
	"cmp"
	"context"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/pveconf"
)

// CPUModel is a value of cputype.
type CPUModel struct {
	Name   string
	Vendor string // "" for a generic model
}

// CPUModels returns the models available with an accelerator: Sauh's own first, then QEMU's.
func CPUModels(ctx context.Context, accel string) ([]CPUModel, error) {
	out, err := qemuOutput(ctx, "-cpu", "help")
	if err != nil {
		return nil, err
	}
	return cpuModels(string(out), accel), nil
}

func cpuModels(help, accel string) []CPUModel {
	var out []CPUModel
	for _, name := range []string{BaselineCPU, "x86-64-v2", "x86-64-v2-AES", "x86-64-v3", "x86-64-v4"} {
		out = append(out, CPUModel{Name: name})
	}
	models, _, _ := strings.Cut(help, "Recognized CPUID flags")
	for line := range strings.Lines(models) {
		fields := strings.Fields(strings.TrimPrefix(strings.TrimSpace(line), "x86 "))
		if len(fields) == 0 || strings.HasPrefix(line, "Available CPUs") {
			continue
		}
		name := fields[0]
		if name == "base" || name == "host" && accel != KVM { // base has no features, so nothing boots on it
			continue
		}
		if _, err := pveconf.ParseCPU(name); err == nil {
			family, _, _ := strings.Cut(name, "-v") // "qemu64-v1" is as generic as "qemu64"
			out = append(out, CPUModel{Name: name, Vendor: vendorOf(family)})
		}
	}
	return out
}

// CPUFlags returns the CPU flags that the installed QEMU knows.
func CPUFlags(ctx context.Context) ([]string, error) {
	out, err := qemuOutput(ctx, "-cpu", "help")
	_, flags, _ := strings.Cut(string(out), "Recognized CPUID flags:")
	return strings.Fields(flags), err
}

// MachineType is a versioned machine type.
type MachineType struct {
	Name         string // "pc-q35-10.0"
	Chipset      string // "q35" or "i440fx"
	Major, Minor int
}

var versionedMachine = regexp.MustCompile(`(?m)^(pc-(i440fx|q35)-(\d+)\.(\d+))\s`)

// MachineTypes returns the versioned PC machine types of the installed QEMU, newest first.
func MachineTypes(ctx context.Context) ([]MachineType, error) {
	out, err := qemuOutput(ctx, "-machine", "help")
	return machineTypes(string(out)), err
}

func machineTypes(help string) []MachineType {
	var out []MachineType
	for _, m := range versionedMachine.FindAllStringSubmatch(help, -1) {
		major, _ := strconv.Atoi(m[3]) // the expression admits only digits
		minor, _ := strconv.Atoi(m[4])
		out = append(out, MachineType{Name: m[1], Chipset: m[2], Major: major, Minor: minor})
	}
	slices.SortFunc(out, func(a, b MachineType) int {
		return cmp.Or(b.Major-a.Major, b.Minor-a.Minor, strings.Compare(a.Chipset, b.Chipset))
	})
	return out
}
