package qemu

import (
	"fmt"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/pveconf"
)

// virtioNet is the QEMU device for the NIC model "virtio".
const virtioNet = "virtio-net-pci"

// NICParts returns the parts of NIC n in the order in which they are added: the netdev backend, then the device.
func (s Spec) NICParts(n NIC) []Part {
	if n.Isolated {
		device := slices.DeleteFunc(s.nicDevice(n), func(o Option) bool { return o.Name == "netdev" })
		return []Part{{KindDevice, device}}
	}
	return []Part{{KindBackend, s.nicBackend(n)}, {KindDevice, s.nicDevice(n)}}
}

func (s Spec) nicBackend(n NIC) Argument {
	if n.Bridge == "" {
		return Argument{{"type", "user"}, {"id", n.ID}}
	}
	a := Argument{{"type", "tap"}, {"id", n.ID}, {"ifname", n.Tap}, {"script", "no"}, {"downscript", "no"}}
	if queues := s.NICQueues(n); queues > 1 {
		a = append(a, Option{"queues", queues})
	}
	if s.usesVhost(n) {
		a = append(a, Option{"vhost", true}) // the node's kernel processes the packets
	}
	return a
}

// maxDefaultQueues limits the default, because each queue costs a vhost thread and a ring of the guest's buffers.
const maxDefaultQueues = 8

// NICQueues returns the number of queues of NIC n. It does not depend on how many vCPUs are plugged.
func (s Spec) NICQueues(n NIC) int {
	if n.Queues > 0 || n.Device != virtioNet || n.Bridge == "" || s.layout() < layoutQueues {
		return max(n.Queues, 1)
	}
	return min(s.Sockets*s.Cores, maxDefaultQueues)
}

// enableNICQueues gives a guest with several vCPUs the layout with several queues, unless it could then not migrate to
// every node.
func (s *Spec) enableNICQueues(h Host) {
	if s.Sockets*s.Cores == 1 || h.OlderPeers {
		return
	}
	typ, _, _ := splitMachine(s.Machine)
	s.Machine = appendLayout(typ, layoutQueues)
	if s.HasCPUOrMemoryHotplug() {
		s.Machine = appendLayout(typ, layoutHotplugQueues)
	}
}

func (s Spec) usesVhost(n NIC) bool {
	return s.Accel == KVM && !s.NoVhost && n.Bridge != "" && n.Device == virtioNet && s.layout() >= layoutFixedPCI
}

const (
	// boardRegions bounds the memory regions that vhost needs beside those of DIMMs and NUMA nodes.
	boardRegions = 16
	// VhostRegionsWanted is the value of vhost's max_mem_regions that is enough for any guest.
	VhostRegionsWanted = 509
)

// disableVhostIfUnusable turns vhost-net off if the node lacks it, or if it has too few memory regions for the guest's
// maximum memory. It is never turned on again while the guest runs: without it, a guest can negotiate virtio features
// that vhost does not have.
func (s *Spec) disableVhostIfUnusable(h Host) {
	modules, _ := dimmsFor(s.MaxMemoryMiB)
	var why string
	switch {
	case s.Accel != KVM || s.NoVhost:
		return
	case h.VhostRegions == 0:
		why = "cannot open " + vhostDevice
	case modules > 0 && modules+len(s.NUMA)+boardRegions > h.VhostRegions:
		why = fmt.Sprintf("memory hotplug needs more than its %d memory regions", h.VhostRegions)
	default:
		return
	}
	if slices.ContainsFunc(s.NICs, s.usesVhost) {
		s.addNote("virtio NICs run without vhost-net and are slower: %s; see `sauh doctor`", why)
	}
	s.NoVhost = true
}

// usoGlobals turn UDP segmentation offload off.
func usoGlobals() []string {
	const device = "virtio-net-device."
	return []string{device + "host_uso=off", device + "guest_uso4=off", device + "guest_uso6=off"}
}

// disableUSO keeps the features of virtio NICs independent of the node's kernel. Machine types from 8.1 offer UDP
// segmentation offload on Linux 6.2 and later, and a guest that uses it cannot migrate to an older kernel.
func (s *Spec) disableUSO() {
	typ, _, _ := splitMachine(s.Machine)
	if v := pveconf.MachineVersionOf(typ[strings.LastIndexByte(typ, '-')+1:]); !v.Before(
		pveconf.MachineVersion{Major: 8, Minor: 1},
	) {
		s.Globals = append(s.Globals, usoGlobals()...)
	}
}

func (s Spec) nicDevice(n NIC) Argument {
	a := Argument{{"driver", n.Device}, {"id", n.ID}, {"netdev", n.ID}, {"mac", n.MAC}}
	if n.Device == virtioNet {
		if n.MTU > 0 {
			a = append(a, Option{"host_mtu", n.MTU})
		}
		// one vector per direction of each queue, one for the control queue and one for configuration changes
		if queues := s.NICQueues(n); queues > 1 {
			a = append(a, Option{"mq", true}, Option{"packed", n.Queues > 1}, Option{"vectors", 2*queues + 2})
		}
		if s.layout() >= layoutFixedPCI {
			a = append(a, Option{"rx_queue_size", 1024})
		}
	}
	switch {
	case n.BootIndex != 0:
		a = append(a, Option{"bootindex", n.BootIndex})
	case n.Device != isaNIC:
		a = append(a, Option{"romfile", ""}) // a NIC that is not in the boot order needs no option ROM
	}
	if n.Device == isaNIC {
		return a
	}
	return append(a, s.pciOptions(n.ID)...)
}

// isaNIC is the only NIC model that is not a PCI device.
const isaNIC = "ne2k_isa"

// Link returns the command that sets the NIC's link state.
func (n NIC) Link() Command {
	return Command{"set_link", Argument{{"name", n.ID}, {"up", !n.LinkDown}}}
}

// nicDriver returns the QEMU device for a NIC model.
func nicDriver(model string) string {
	switch model {
	case "virtio":
		return virtioNet
	case "e1000-82540em":
		return "e1000"
	}
	return model
}
