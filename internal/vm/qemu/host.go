package qemu

import (
	"context"
	"os"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// Resolver answers what a configuration leaves to the node.
type Resolver interface {
	// File returns the path and the format of a volume; see storage.Driver.File.
	File(ctx context.Context, volid string) (path string, f storage.Format, err error)
	// Direct reports whether the file at path can be opened with O_DIRECT; ProbeDirect does it.
	Direct(path string) bool
	// Machine returns the versioned machine type that name means; ResolveMachine does it.
	Machine(ctx context.Context, name string) (string, error)
	// CommonCPU returns what all nodes to which a guest under accel can move offer; cpu.Baseline finds it.
	CommonCPU(accel string) (features []string)
	// Host tells what the node is able to do; ProbeHost does it.
	Host() Host
	// MTU is the longest packet that a bridge takes, 0 if it is not known.
	MTU(bridge string) int
}

// Host is what a node can do for its guests. Its zero value can nothing that is not everywhere.
type Host struct {
	// IOURing: the kernel has that interface, and QEMU may use it.
	IOURing bool
	// Nested is the flag of processors that virtualize, "vmx" or "svm", "" where this one does not.
	Nested string
	// VhostRegions is the result of [VhostRegions].
	VhostRegions int
}

const vhostDevice = "/dev/vhost-net"

// VhostRegions returns how many memory regions vhost-net takes from a guest, or 0 if it cannot be opened. The answer
// changes when the module is loaded again, so it should not be cached.
func VhostRegions() int {
	f, err := os.OpenFile(vhostDevice, os.O_RDWR, 0) // which loads the module
	if err != nil {
		return 0
	}
	defer f.Close()
	if n, err := strconv.Atoi(strings.TrimSpace(textOf("/sys/module/vhost/parameters/max_mem_regions"))); err == nil {
		return n
	}
	return 64 // the kernel's default, which QEMU assumes too
}

// ProbeHost finds out what this node can do.
func ProbeHost() Host {
	h := Host{IOURing: sys.RingsWork(), VhostRegions: VhostRegions()}
	info, err := os.ReadFile("/proc/cpuinfo")
	if err != nil {
		return h
	}
	_, flags, _ := strings.Cut(string(info), "\nflags")
	flags, _, _ = strings.Cut(flags, "\n")
	for f := range strings.FieldsSeq(flags) {
		if f == "vmx" || f == "svm" {
			h.Nested = f
		}
	}
	return h
}
