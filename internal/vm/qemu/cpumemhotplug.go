package qemu

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// With CPU hotplug, the first vCPU belongs to the board and the others are devices ("cpu2" and so on). With memory
// hotplug, memory beyond fixedMiB consists of DIMMs ("dimm0" and so on). The set of devices depends only on the vCPU
// count and the memory size, with Proxmox VE's order and sizes. A VM that grew, its migration target and a fresh start
// with the same configuration are therefore identical.

const (
	// fixedMiB is the base memory, which is not in DIMMs.
	fixedMiB = 1024
	// firstDIMMMiB is the size of the first DIMMs. The size doubles after every dimmsPerSize DIMMs, so that few slots
	// suffice for a large memory.
	firstDIMMMiB = 512
	dimmsPerSize = 32
	dimmSlots    = 255
	// addressBits is the default physical address width, and narrowBits the width that every host CPU supports. DIMMs
	// must lie within the CPU's address space.
	addressBits = 40
	narrowBits  = 38
	// fittedBits is the width on a host with fewer than addressBits. QEMU refuses less, because it reserves 1 GiB for
	// each of the dimmSlots.
	fittedBits = 39
)

// setHotplug enables CPU and memory hotplug according to the hotplug option. It must run after setVCPUs and before
// setMemory.
func (s *Spec) setHotplug(g *pveconf.Guest, h Host) {
	features := g.Hotplug()
	s.PluggedCPUs = slices.Contains(features, "cpu") && s.Sockets*s.Cores > 1 && !s.NoACPI
	if slices.Contains(features, "memory") {
		if why := memoryHotplugBlocker(g); why != "" {
			s.addNote("hotplug: memory hotplug is disabled for this guest: %s", why)
		} else {
			s.MaxMemoryMiB = maxMemoryMiB(g.CPU())
			s.fitAddressSpace(g, h.AddressBits)
		}
	}
	if s.HasCPUOrMemoryHotplug() {
		typ, _, _ := splitMachine(s.Machine)
		s.Machine = appendLayout(typ, layoutHotplug)
	}
}

// fitAddressSpace lowers the maximum memory to what the host's CPU can address, as Proxmox VE does. The 64-bit PCI
// window lies above that maximum, and QEMU does not check it against the host.
// The width becomes part of the CPU, from which [savedMaxMemoryMiB] recovers the maximum. A configured width is kept.
func (s *Spec) fitAddressSpace(g *pveconf.Guest, hostBits int) {
	limit := memoryWithin(fittedBits)
	if s.Accel != KVM || hostBits == 0 || hostBits >= addressBits || g.CPU().PhysBits != "" || s.MaxMemoryMiB <= limit {
		return
	}
	if g.MemoryMiB() <= limit {
		s.MaxMemoryMiB = limit
		s.CPU += fmt.Sprintf(",phys-bits=%d", fittedBits)
	} else {
		s.addNote("hotplug: this node's CPU has only %d address bits; if devices fail in the guest, remove memory "+
			"from hotplug", hostBits)
	}
}

// memoryWithin returns the maximum memory in MiB for an address width. As in Proxmox VE, the width is rounded down to
// an even number, and half of the space is reserved for devices.
func memoryWithin(bits int) int64 { return min(int64(1)<<max(bits&^1-21, 0), 4<<20) }

// maxMemoryMiB returns the maximum memory for a guest's CPU.
func maxMemoryMiB(c pveconf.CPU) int64 {
	bits := addressBits
	if n, err := strconv.Atoi(c.PhysBits); err == nil {
		bits = n
	} else if c.PhysBits != "" || c.Type == "host" || c.Type == "max" { // the host's width, which varies between nodes
		bits = narrowBits
	}
	return memoryWithin(bits)
}

// savedMaxMemoryMiB returns the maximum memory of a guest that ran under KVM with the -cpu value arg.
func savedMaxMemoryMiB(arg string) int64 {
	options := strings.Split(arg, ",")
	c := pveconf.CPU{Type: options[0]}
	for _, o := range options {
		if bits, ok := strings.CutPrefix(o, "phys-bits="); ok {
			c.PhysBits = bits
		} else if o == "host-phys-bits=on" {
			c.PhysBits = "host"
		}
	}
	return maxMemoryMiB(c)
}

// memoryHotplugBlocker returns why g cannot use memory hotplug, or "" if it can.
func memoryHotplugBlocker(g *pveconf.Guest) string {
	switch {
	case !g.ACPI():
		return "it requires ACPI"
	case !g.NUMA():
		return "it requires numa: 1"
	case len(g.NUMANodes()) > 0:
		return "it is incompatible with a fixed memory layout in numa0"
	case g.HugePages() == "1024":
		return "it is incompatible with hugepages: 1024"
	case fixedMiB%g.Sockets() != 0:
		return fmt.Sprintf("the initial %d MiB cannot be divided evenly among %d sockets", fixedMiB, g.Sockets())
	}
	return invalidDIMMSize(g.MemoryMiB(), maxMemoryMiB(g.CPU()))
}

// invalidDIMMSize returns why mib is not a valid size for hotpluggable memory of at most maxMiB, or "" if it is valid.
func invalidDIMMSize(mib, maxMiB int64) string {
	n, size := dimmsFor(mib)
	switch {
	case mib < fixedMiB:
		return fmt.Sprintf("%d MiB is below the minimum: use %d or more", mib, fixedMiB)
	case mib > maxMiB:
		return fmt.Sprintf("the CPU supports at most %d MiB with memory hotplug", maxMiB)
	case size != mib:
		return fmt.Sprintf("%d MiB is not a whole number of DIMMs: use %d or %d", mib, size-dimmSizeMiB(n-1), size)
	}
	return ""
}

// CheckCPUsAndMemory returns an error if the vCPU count or memory size of g is invalid.
func CheckCPUsAndMemory(g *pveconf.Guest) error {
	if n, all := g.VCPUs(), g.Sockets()*g.Cores(); n > all {
		return tooManyCPUs(n, all)
	}
	if slices.Contains(g.Hotplug(), "memory") && g.NUMA() {
		if why := memoryHotplugBlocker(g); why != "" {
			return model.Invalidf("memory", "memory hotplug is not possible: %s", why)
		}
	}
	return nil
}

func tooManyCPUs(n, all int) error {
	return model.Invalidf("vcpus", "%d vCPUs exceed the maximum of %d (sockets × cores)", n, all)
}

// dimmSizeMiB returns the size in MiB of DIMM n, counting from 0.
func dimmSizeMiB(n int) int64 { return firstDIMMMiB << (n / dimmsPerSize) }

// dimmsFor returns the number of DIMMs needed for at least mib of memory, and the resulting total size.
func dimmsFor(mib int64) (n int, size int64) {
	for size = fixedMiB; size < mib; n++ {
		size += dimmSizeMiB(n)
	}
	return n, size
}

// HasCPUOrMemoryHotplug reports whether vCPUs or DIMMs can be added to the running VM.
func (s Spec) HasCPUOrMemoryHotplug() bool { return s.PluggedCPUs || s.MaxMemoryMiB > 0 }

// CPUs returns the current number of vCPUs.
func (s Spec) CPUs() int { return cmp.Or(s.VCPUs, s.Sockets*s.Cores) }

// dimmCount returns the current number of DIMMs.
func (s Spec) dimmCount() int {
	if s.MaxMemoryMiB == 0 {
		return 0
	}
	n, _ := dimmsFor(s.MemoryMiB)
	return n
}

func (s Spec) withCPUs(n int) Spec {
	if s.VCPUs = n; n == s.Sockets*s.Cores {
		s.VCPUs = 0
	}
	return s
}

// NextCPUStep takes one step towards n vCPUs. It returns s with one vCPU more or fewer, and the ID of that vCPU, or ""
// if s already has n. It returns an error if a VM running as s cannot reach n.
func (s Spec) NextCPUStep(n int) (next Spec, id string, err error) {
	has, all := s.CPUs(), s.Sockets*s.Cores
	switch {
	case n == has:
		return s, "", nil
	case n > all:
		return s, "", tooManyCPUs(n, all)
	case !s.PluggedCPUs:
		return s, "", hotplugDisabled("cpu")
	case n > has:
		return s.withCPUs(has + 1), cpuName(has + 1), nil
	}
	return s.withCPUs(has - 1), cpuName(has), nil
}

// NextMemoryStep is like NextCPUStep for memory, in steps of one DIMM.
func (s Spec) NextMemoryStep(mib int64) (next Spec, id string, err error) {
	n := s.dimmCount()
	switch {
	case mib == s.MemoryMiB:
		return s, "", nil
	case s.MaxMemoryMiB == 0:
		return s, "", hotplugDisabled("memory")
	case invalidDIMMSize(mib, s.MaxMemoryMiB) != "":
		return s, "", model.Invalidf("memory", "%s", invalidDIMMSize(mib, s.MaxMemoryMiB))
	case mib > s.MemoryMiB:
		s.MemoryMiB += dimmSizeMiB(n)
		return s, dimmName(n), nil
	}
	return s.Without(dimmName(n - 1)), dimmName(n - 1), nil
}

func hotplugDisabled(feature string) error {
	return model.Errorf(model.ErrInvalid, "%s hotplug was not enabled when the guest started", feature)
}

func cpuName(n int) string  { return "cpu" + strconv.Itoa(n) }
func dimmName(n int) string { return "dimm" + strconv.Itoa(n) }

// pluggedCPUsAndDIMMs returns the IDs of the removable vCPUs and DIMMs in reverse order. Only the last of each kind can
// be unplugged.
func (s Spec) pluggedCPUsAndDIMMs() []string {
	var ids []string
	for n := s.CPUs(); s.PluggedCPUs && n > 1; n-- {
		ids = append(ids, cpuName(n))
	}
	for n := s.dimmCount(); n > 0; n-- {
		ids = append(ids, dimmName(n-1))
	}
	return ids
}

// cpuOrDIMMParts returns the parts of a vCPU or DIMM, or nil if s has no such device.
func (s Spec) cpuOrDIMMParts(id string) []Part {
	family, n, _ := pveconf.SplitIndex(id)
	switch {
	case family == "cpu" && s.PluggedCPUs && n > 1 && n <= s.CPUs():
		return []Part{s.vcpuPart(n)}
	case family == "dimm" && n < s.dimmCount():
		ram := s.memoryObject("mem-"+id, NUMANode{MemoryMiB: dimmSizeMiB(n)})
		return []Part{
			ram, {
				KindDevice, Argument{
					{"driver", "pc-dimm"}, {"id", id}, {"memdev", ram.ID()}, {"node", n % dimmsPerSize % s.Sockets},
				},
			},
		}
	}
	return nil
}

// vcpuPart returns vCPU n, counting from 1. The cores of a socket are filled before the next socket.
func (s Spec) vcpuPart(n int) Part {
	name, _, _ := strings.Cut(s.CPU, ",") // the -cpu options apply to all vCPUs of that model
	return Part{KindDevice, Argument{
		{"driver", name + "-x86_64-cpu"},
		{"id", cpuName(n)},
		{"socket-id", (n - 1) / s.Cores},
		{"core-id", (n - 1) % s.Cores},
		{"thread-id", 0},
	}}
}

// withoutCPUOrDIMM returns s without vCPU or DIMM id, if that is the last of its kind.
func (s Spec) withoutCPUOrDIMM(id string) Spec {
	if n := s.CPUs(); s.PluggedCPUs && n > 1 && id == cpuName(n) {
		return s.withCPUs(n - 1)
	}
	if n := s.dimmCount(); n > 0 && id == dimmName(n-1) {
		s.MemoryMiB -= dimmSizeMiB(n - 1)
	}
	return s
}

// queues returns the queue count of a disk or controller, or 0 for QEMU's default of one per boot vCPU. With CPU
// hotplug that default would be one, and the count must not depend on how many vCPUs are plugged at a migration.
func (s Spec) queues() int {
	if s.PluggedCPUs {
		return s.Sockets * s.Cores
	}
	return 0
}

// withoutHotplug returns s as built by versions without CPU and memory hotplug.
func (s Spec) withoutHotplug() Spec {
	s.PluggedCPUs = false
	if s.MaxMemoryMiB > 0 {
		s.MaxMemoryMiB = 0
		s.NUMA = slices.Clone(s.NUMA)
		for i := range s.NUMA {
			s.NUMA[i].MemoryMiB = s.MemoryMiB / int64(len(s.NUMA))
		}
	}
	return s
}
