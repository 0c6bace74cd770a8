package qemu

import (
	"context"
	"os"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/storage"
)

// Resolver supplies the node-specific information needed to turn a configuration into a Spec.
type Resolver interface {
	// Attach makes a volume accessible on this node; see storage.Driver.Attach.
	Attach(ctx context.Context, volid string) (storage.Attachment, error)
	// Features returns those of a volume's storage.
	Features(volid string) storage.Features
	// Direct reports whether the file at path can be opened with O_DIRECT; see ProbeDirect.
	Direct(path string) bool
	// Machine returns the versioned machine type for name; see ResolveMachine.
	Machine(ctx context.Context, name string) (string, error)
	// CommonCPU returns the features offered by all nodes to which a guest using accel can migrate; see cpu.Baseline.
	CommonCPU(accel string) (features []string)
	// Host returns the node's capabilities; see ProbeHost.
	Host() Host
	// MTU returns the MTU of a bridge, or 0 if it is unknown.
	MTU(bridge string) int
}

// Host describes the optional capabilities of a node. The zero value has none.
type Host struct {
	// IOURing is the result of [IOUringAllowed].
	IOURing bool
	// Nested is the CPU's virtualization flag, "vmx" or "svm", or "" if it has none.
	Nested string
	// AddressBits is the width of the CPU's physical addresses, or 0 if it is unknown.
	AddressBits int
	// CPU is the result of [ProbeCPU] for the node's accelerator. [ProbeHost] leaves it unknown.
	CPU HostCPU
	// VhostRegions is the result of [VhostRegions].
	VhostRegions int
	// OlderPeers means that a node to which guests can migrate still runs the previous release.
	OlderPeers bool
}

const vhostDevice = "/dev/vhost-net"

// VhostRegions returns how many memory regions vhost-net accepts from a guest, or 0 if it cannot be opened. The result
// changes when the module is reloaded, so it should not be cached.
func VhostRegions() int {
	f, err := os.OpenFile(vhostDevice, os.O_RDWR, 0) // this loads the module
	if err != nil {
		return 0
	}
	defer f.Close()
	if n, err := strconv.Atoi(
		strings.TrimSpace(readFileOrEmpty("/sys/module/vhost/parameters/max_mem_regions")),
	); err == nil {
		return n
	}
	return 64 // the kernel's default, which QEMU assumes too
}

// ProbeHost detects the capabilities of this node.
func ProbeHost() Host {
	h := Host{IOURing: IOUringAllowed(), VhostRegions: VhostRegions()}
	info, err := os.ReadFile("/proc/cpuinfo")
	if err != nil {
		return h
	}
	_, sizes, _ := strings.Cut(string(info), "\naddress sizes\t: ")
	sizes, _, _ = strings.Cut(sizes, " bits physical")
	h.AddressBits, _ = strconv.Atoi(sizes) // 0 if the line is missing
	_, flags, _ := strings.Cut(string(info), "\nflags")
	flags, _, _ = strings.Cut(flags, "\n")
	for f := range strings.FieldsSeq(flags) {
		if f == "vmx" || f == "svm" {
			h.Nested = f
		}
	}
	return h
}
