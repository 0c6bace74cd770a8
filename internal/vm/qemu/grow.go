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

// A guest whose key hotplug names cpu has its first processor from the board, and each other one as a device of its own, "cpu2" and so
// on; with memory there, what it has beyond fixedMiB is modules, "dimm0" and so on. Which there are follows from their number alone, in
// Proxmox VE's order and sizes: so a machine that grew, one that is received by another node and one that starts with the same
// configuration are the same.

const (
	// fixedMiB is the memory of a machine that is no modules.
	fixedMiB = 1024
	// moduleMiB is the size of the first modules. After each moduleGroup of them it doubles, so that few slots do for much memory.
	moduleMiB   = 512
	moduleGroup = 32
	moduleSlots = 255
	// addressBits are those of a processor for which nothing else is said, and narrowBits what every node's have: modules must have
	// addresses that the processor can name.
	addressBits = 40
	narrowBits  = 38
)

// setPlugs notes what of the machine can be plugged in and out, by the key hotplug. Processors are known by then, and memory is divided after it.
func (s *Spec) setPlugs(g *pveconf.Guest) {
	features := g.Hotplug()
	s.PluggedCPUs = slices.Contains(features, "cpu") && s.Sockets*s.Cores > 1 && !s.NoACPI
	if slices.Contains(features, "memory") {
		if why := noModules(g); why != "" {
			s.note("hotplug: memory hotplug is disabled for this guest: %s", why)
		} else {
			s.MaxMemoryMiB = maxMemoryMiB(g.CPU())
		}
	}
	if s.Grows() {
		typ, _, _ := splitMachine(s.Machine)
		s.Machine = markLayout(typ, layoutPlugs)
	}
}

// maxMemoryMiB is how much memory a processor can have, half of its addresses left for devices, as in Proxmox VE.
func maxMemoryMiB(c pveconf.CPU) int64 {
	bits := addressBits
	if n, err := strconv.Atoi(c.PhysBits); err == nil {
		bits = n &^ 1
	} else if c.PhysBits != "" || c.Type == "host" || c.Type == "max" { // the node's own, whichever it is
		bits = narrowBits
	}
	return min(int64(1)<<(bits-21), 4<<20)
}

// noModules says why the memory of a guest with configuration g cannot be made of modules; "" if it can.
func noModules(g *pveconf.Guest) string {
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
	return notInModules(g.MemoryMiB(), maxMemoryMiB(g.CPU()))
}

// notInModules says why so much memory cannot be made of modules where it can be most at most; "" if it can.
func notInModules(mib, most int64) string {
	n, size := modulesFor(mib)
	switch {
	case mib < fixedMiB:
		return fmt.Sprintf("%d MiB is below the minimum: use %d or more", mib, fixedMiB)
	case mib > most:
		return fmt.Sprintf("the CPU supports at most %d MiB with memory hotplug", most)
	case size != mib:
		return fmt.Sprintf("%d MiB is not a whole number of DIMMs: use %d or %d", mib, size-sizeOfModule(n-1), size)
	}
	return ""
}

// CheckSizes refuses processors and memory that a guest with configuration g could not have.
func CheckSizes(g *pveconf.Guest) error {
	if n, all := g.VCPUs(), g.Sockets()*g.Cores(); n > all {
		return tooManyCPUs(n, all)
	}
	if slices.Contains(g.Hotplug(), "memory") && g.NUMA() {
		if why := noModules(g); why != "" {
			return model.Invalidf("memory", "memory hotplug is not possible: %s", why)
		}
	}
	return nil
}

func tooManyCPUs(n, all int) error {
	return model.Invalidf("vcpus", "%d vCPUs exceed the maximum of %d (sockets × cores)", n, all)
}

// sizeOfModule is the size of module n, from 0, in MiB.
func sizeOfModule(n int) int64 { return moduleMiB << (n / moduleGroup) }

// modulesFor is how many modules give a machine at least so much memory, and how much it has with them.
func modulesFor(mib int64) (n int, size int64) {
	for size = fixedMiB; size < mib; n++ {
		size += sizeOfModule(n)
	}
	return n, size
}

// Grows reports whether processors or memory can be plugged into the machine and out of it.
func (s Spec) Grows() bool { return s.PluggedCPUs || s.MaxMemoryMiB > 0 }

// CPUs is how many processors the machine has.
func (s Spec) CPUs() int { return cmp.Or(s.VCPUs, s.Sockets*s.Cores) }

// modules is how many modules the machine has.
func (s Spec) modules() int {
	if s.MaxMemoryMiB == 0 {
		return 0
	}
	n, _ := modulesFor(s.MemoryMiB)
	return n
}

func (s Spec) withCPUs(n int) Spec {
	if s.VCPUs = n; n == s.Sockets*s.Cores {
		s.VCPUs = 0
	}
	return s
}

// TowardsCPUs is s with one processor more or less, where it has not got n, and the name of that one; "" if it has. The error says why a
// machine that runs as s cannot get there.
func (s Spec) TowardsCPUs(n int) (next Spec, id string, err error) {
	has, all := s.CPUs(), s.Sockets*s.Cores
	switch {
	case n == has:
		return s, "", nil
	case n > all:
		return s, "", tooManyCPUs(n, all)
	case !s.PluggedCPUs:
		return s, "", fixedMachine("cpu")
	case n > has:
		return s.withCPUs(has + 1), cpuName(has + 1), nil
	}
	return s.withCPUs(has - 1), cpuName(has), nil
}

// TowardsMemory is the same for memory, by modules.
func (s Spec) TowardsMemory(mib int64) (next Spec, id string, err error) {
	n := s.modules()
	switch {
	case mib == s.MemoryMiB:
		return s, "", nil
	case s.MaxMemoryMiB == 0:
		return s, "", fixedMachine("memory")
	case notInModules(mib, s.MaxMemoryMiB) != "":
		return s, "", model.Invalidf("memory", "%s", notInModules(mib, s.MaxMemoryMiB))
	case mib > s.MemoryMiB:
		s.MemoryMiB += sizeOfModule(n)
		return s, moduleName(n), nil
	}
	return s.Without(moduleName(n - 1)), moduleName(n - 1), nil
}

func fixedMachine(feature string) error {
	return model.Errorf(model.ErrInvalid, "%s hotplug was not enabled when the guest started", feature)
}

func cpuName(n int) string    { return "cpu" + strconv.Itoa(n) }
func moduleName(n int) string { return "dimm" + strconv.Itoa(n) }

// pluggedSizes are the processors and modules that can be plugged out, the last one first: none but that can go.
func (s Spec) pluggedSizes() []string {
	var ids []string
	for n := s.CPUs(); s.PluggedCPUs && n > 1; n-- {
		ids = append(ids, cpuName(n))
	}
	for n := s.modules(); n > 0; n-- {
		ids = append(ids, moduleName(n-1))
	}
	return ids
}

// sizeParts are the parts of a processor or a module, none if s has no such.
func (s Spec) sizeParts(id string) []Part {
	family, n, _ := pveconf.SplitIndex(id)
	switch {
	case family == "cpu" && s.PluggedCPUs && n > 1 && n <= s.CPUs():
		return []Part{s.processor(n)}
	case family == "dimm" && n < s.modules():
		ram := s.memoryObject("mem-"+id, NUMANode{MemoryMiB: sizeOfModule(n)})
		return []Part{ram, {KindDevice, Argument{{"driver", "pc-dimm"}, {"id", id}, {"memdev", ram.ID()}, {"node", n % moduleGroup % s.Sockets}}}}
	}
	return nil
}

// processor n, from 1, fills the cores of the first socket before the next.
func (s Spec) processor(n int) Part {
	name, _, _ := strings.Cut(s.CPU, ",") // its options hold for all of that model
	return Part{KindDevice, Argument{
		{"driver", name + "-x86_64-cpu"},
		{"id", cpuName(n)},
		{"socket-id", (n - 1) / s.Cores},
		{"core-id", (n - 1) % s.Cores},
		{"thread-id", 0},
	}}
}

// withoutSize is s without a processor or module, if it is the last one.
func (s Spec) withoutSize(id string) Spec {
	if n := s.CPUs(); s.PluggedCPUs && n > 1 && id == cpuName(n) {
		return s.withCPUs(n - 1)
	}
	if n := s.modules(); n > 0 && id == moduleName(n-1) {
		s.MemoryMiB -= sizeOfModule(n - 1)
	}
	return s
}

// queues is how many queues a disk or its controller has, 0 for as many as QEMU makes: one for each processor that the board brings.
// That is one where the others are plugged in, and it must not depend on how many there are when a guest arrives.
func (s Spec) queues() int {
	if s.PluggedCPUs {
		return s.Sockets * s.Cores
	}
	return 0
}

// withoutPlugs is s as versions made it that plugged neither processors nor memory.
func (s Spec) withoutPlugs() Spec {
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
