// Package hardware lists the CPU models and machine types of the installed QEMU, and the node's PCI and USB devices.
//
// It only reads. Invariant: a guest's configuration accepts every model, flag and machine type that is listed. Start
// reading at [Service].
package hardware

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/cpu"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/vm/qemu"
)

// Deps are the dependencies of [Service].
type Deps struct {
	// Root is the node's file system, for sysfs and the PCI ID database.
	Root fs.FS
	// Nodes lists the cluster's members.
	Nodes func() []model.Node
	// QEMU waits until the version and the accelerator of this node's QEMU are known.
	QEMU func(context.Context) (string, qemu.Accel, error)
}

// Service implements api.Hardware.
type Service struct{ Deps }

// New returns a new [Service]. It starts nothing.
func New(d Deps) *Service { return &Service{Deps: d} }

// CPUModels implements api.Hardware.
func (s *Service) CPUModels(ctx context.Context) ([]api.CPUModel, error) {
	_, accel, err := s.QEMU(ctx)
	if err != nil {
		return nil, err
	}
	models, err := qemu.CPUModels(ctx, accel.Name)
	var out []api.CPUModel
	for _, m := range models {
		out = append(out, api.CPUModel{Name: m.Name, Vendor: cmp.Or(m.Vendor, "default")})
	}
	return out, err
}

// CPUFlags implements api.Hardware.
func (s *Service) CPUFlags(ctx context.Context, accel string) ([]api.CPUFlag, error) {
	known, err := qemu.CPUFlags(ctx)
	if err != nil {
		return nil, err
	}
	descriptions, nodes := flagDescriptions(), s.Nodes()
	out := []api.CPUFlag{{Name: "nested-virt", Description: "Nested virtualization: vmx on Intel, svm on AMD."}}
	for _, name := range slices.Sorted(slices.Values(cpu.Features())) {
		if !slices.Contains(known, name) {
			continue
		}
		flag := api.CPUFlag{Name: name, Description: descriptions[name], SupportedOn: []string{}}
		for _, n := range nodes {
			if (accel == "" || n.Accel == accel) && slices.Contains(strings.Fields(n.CPUFeatures), name) {
				flag.SupportedOn = append(flag.SupportedOn, n.Name)
			}
		}
		out = append(out, flag)
	}
	return out, nil
}

// flagDescriptions covers the flags that operators commonly set.
func flagDescriptions() map[string]string {
	return map[string]string{
		"aes":       "AES instructions, for faster encryption.",
		"amd-ssbd":  "Speculative Store Bypass mitigation on AMD; faster than virt-ssbd.",
		"avx":       "256-bit floating-point vector instructions.",
		"avx2":      "256-bit integer vector instructions.",
		"ibpb":      "Spectre variant 2 mitigation on AMD.",
		"md-clear":  "Microarchitectural Data Sampling (MDS) mitigation on Intel.",
		"pcid":      "Process-context identifiers, which reduce the cost of the Meltdown mitigation.",
		"pdpe1gb":   "1 GiB memory pages.",
		"spec-ctrl": "Spectre variant 2 mitigation on Intel.",
		"ssbd":      "Speculative Store Bypass mitigation on Intel.",
		"virt-ssbd": "Speculative Store Bypass mitigation on all AMD models.",
	}
}

// MachineTypes implements api.Hardware.
func (s *Service) MachineTypes(ctx context.Context) ([]api.MachineType, error) {
	types, err := qemu.MachineTypes(ctx)
	var out []api.MachineType
	for _, t := range types {
		out = append(out, api.MachineType{ID: t.Name, Type: t.Chipset, Version: fmt.Sprintf("%d.%d", t.Major, t.Minor)})
	}
	return out, err
}
