package qemu

// virtioNet is the device of the card model "virtio".
const virtioNet = "virtio-net-pci"

// NICParts are what card n is made of, in the order in which they are added: the node's end, then the device.
func (s Spec) NICParts(n NIC) []Part {
	return []Part{{KindBackend, s.nicBackend(n)}, {KindDevice, s.nicDevice(n)}}
}

func (s Spec) nicBackend(n NIC) Argument {
	if n.Bridge == "" {
		return Argument{{"type", "user"}, {"id", n.ID}}
	}
	a := Argument{{"type", "tap"}, {"id", n.ID}, {"ifname", n.Tap}, {"script", "no"}, {"downscript", "no"}}
	if n.Queues > 1 {
		a = append(a, Option{"queues", n.Queues})
	}
	if s.Accel == KVM && n.Device == virtioNet && s.layout() >= layoutPlaces {
		a = append(a, Option{"vhost", true}) // packets go through the node's kernel; where it cannot, QEMU takes them itself
	}
	return a
}

func (s Spec) nicDevice(n NIC) Argument {
	a := Argument{{"driver", n.Device}, {"id", n.ID}, {"netdev", n.ID}, {"mac", n.MAC}}
	if n.Device == virtioNet {
		if n.MTU > 0 {
			a = append(a, Option{"host_mtu", n.MTU})
		}
		if n.Queues > 1 { // an interrupt for each direction of each queue, one for the control queue, one for changes
			a = append(a, Option{"mq", true}, Option{"packed", true}, Option{"vectors", 2*n.Queues + 2})
		}
		if s.layout() >= layoutPlaces {
			a = append(a, Option{"rx_queue_size", 1024})
		}
	}
	switch {
	case n.BootIndex != 0:
		a = append(a, Option{"bootindex", n.BootIndex})
	case n.Device != isaCard:
		a = append(a, Option{"romfile", ""}) // the boot ROM is of no use to a card that nothing boots from
	}
	if n.Device == isaCard {
		return a
	}
	return append(a, s.at(n.ID)...)
}

// isaCard is the one card that is on no PCI bus.
const isaCard = "ne2k_isa"

// Link is the command that plugs a card's cable in, or out.
func (n NIC) Link() Command {
	return Command{"set_link", Argument{{"name", n.ID}, {"up", !n.LinkDown}}}
}

// cardDevice is QEMU's device for a card's model.
func cardDevice(model string) string {
	switch model {
	case "virtio":
		return virtioNet
	case "e1000-82540em":
		return "e1000"
	}
	return model
}
