package qemu

import (
	"fmt"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// setMemory sets the memory size and huge pages, and assigns memory and vCPUs to NUMA nodes.
func (s *Spec) setMemory(g *pveconf.Guest) error {
	s.MemoryMiB = g.MemoryMiB()
	switch size := g.HugePages(); size {
	case "":
	case "any":
		s.HugePagesMiB = 2
		if s.MemoryMiB%1024 == 0 && !g.NUMA() {
			s.HugePagesMiB = 1024
		}
	default:
		s.HugePagesMiB = map[string]int64{"2": 2, "1024": 1024}[size]
	}
	if s.HugePagesMiB > 0 && s.MemoryMiB%s.HugePagesMiB != 0 {
		return model.Invalidf("hugepages",
			"%d MiB of memory is not a multiple of the %d MiB huge page size: adjust memory",
			s.MemoryMiB, s.HugePagesMiB)
	}
	if !g.NUMA() {
		return nil
	}
	if custom := g.NUMANodes(); len(custom) > 0 {
		return s.setNUMANodes(custom)
	}
	fixed := s.fixedMemory()
	if fixed%int64(s.Sockets) != 0 {
		return model.Invalidf("numa", "%d MiB of memory cannot be divided evenly among %d sockets: adjust memory",
			fixed, s.Sockets)
	}
	for n := range s.Sockets {
		cpus := pveconf.Range{First: n * s.Cores, Last: (n+1)*s.Cores - 1}
		s.NUMA = append(s.NUMA, NUMANode{CPUs: []string{printRange(cpus)}, MemoryMiB: fixed / int64(s.Sockets)})
	}
	return nil
}

func (s *Spec) setNUMANodes(custom []pveconf.NUMANode) error {
	total := int64(0)
	for i, c := range custom {
		if want := fmt.Sprintf("numa%d", i); c.Key != want {
			return model.Invalidf(c.Key, "%s is missing: number the NUMA nodes consecutively from 0", want)
		}
		n := NUMANode{MemoryMiB: int64(c.MemoryMiB), Policy: c.Policy}
		for _, r := range c.CPUs {
			n.CPUs = append(n.CPUs, printRange(r))
		}
		n.HostNodes = numbersOf(c.HostNodes)
		if n.Policy == "" && n.HostNodes != nil {
			n.Policy = "preferred"
		}
		total += n.MemoryMiB
		s.NUMA = append(s.NUMA, n)
	}
	if total != s.MemoryMiB {
		return model.Invalidf("numa0",
			"the NUMA nodes total %d MiB, but the guest has %d MiB: the two values must match", total, s.MemoryMiB)
	}
	return nil
}

// numbersOf expands ranges to a list of numbers, which is nil if there are none.
func numbersOf(ranges []pveconf.Range) []int {
	var all []int
	for _, r := range ranges {
		for n := r.First; n <= r.Last; n++ {
			all = append(all, n)
		}
	}
	return all
}

func printRange(r pveconf.Range) string {
	if r.First == r.Last {
		return fmt.Sprint(r.First)
	}
	return fmt.Sprintf("%d-%d", r.First, r.Last)
}

// memory returns the arguments for huge pages and NUMA nodes.
func (s Spec) memory() []string {
	if len(s.NUMA) == 0 && s.HugePagesMiB == 0 {
		return nil
	}
	if len(s.NUMA) == 0 {
		return argv([]Part{s.memoryObject("ram0", NUMANode{MemoryMiB: s.MemoryMiB})})
	}
	var a []string
	for i, n := range s.NUMA {
		id := fmt.Sprintf("ram-node%d", i)
		a = append(a, argv([]Part{s.memoryObject(id, n)})...)
		a = append(a, "-numa", fmt.Sprintf("node,nodeid=%d,cpus=%s,memdev=%s", i, strings.Join(n.CPUs, ",cpus="), id))
	}
	return a
}

// fixedMemory returns the memory in MiB that is not in DIMMs.
func (s Spec) fixedMemory() int64 {
	if s.MaxMemoryMiB > 0 {
		return fixedMiB
	}
	return s.MemoryMiB
}

// memorySize returns the value of QEMU's -m.
func (s Spec) memorySize() string {
	size := fmt.Sprintf("size=%dM", s.fixedMemory())
	if s.MaxMemoryMiB > 0 {
		size += fmt.Sprintf(",slots=%d,maxmem=%dM", dimmSlots, s.MaxMemoryMiB)
	}
	return size
}

func (s Spec) memoryObject(id string, n NUMANode) Part {
	a := Argument{{"qom-type", "memory-backend-ram"}, {"id", id}, {"size", n.MemoryMiB << 20}}
	if s.HugePagesMiB > 0 {
		a[0].Value = "memory-backend-memfd"
		a = append(a, Option{"hugetlb", true}, Option{"hugetlbsize", s.HugePagesMiB << 20}, Option{"prealloc", true})
	}
	if n.HostNodes != nil {
		a = append(a, Option{"host-nodes", n.HostNodes}, Option{"policy", n.Policy})
	}
	return Part{KindObject, a}
}
