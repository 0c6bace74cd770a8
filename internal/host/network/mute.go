package network

import (
	"errors"
	"fmt"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// MuteContainers drops, or stops dropping, every frame that containers send through their NICs. The keys of muted are
// guest IDs; other containers are left as they are. It is idempotent, and a NIC stays muted after this process exits.
// Unlike setting the link down, it is invisible to the container and leaves the NIC's configuration alone.
//
// It can wait for the kernel's lock on the network configuration.
func MuteContainers(muted map[string]bool) error {
	links, err := netlink.LinkList()
	for _, l := range links { // an interrupted listing returns links too
		rest, isVeth := strings.CutPrefix(l.Attrs().Name, "veth")
		id, _, _ := strings.Cut(rest, "i")
		mute, listed := muted[id]
		if !isVeth || !listed {
			continue
		}
		if failed := setMuted(l, mute); !errors.Is(failed, unix.ENODEV) {
			err = errors.Join(err, failed)
		}
	}
	if err != nil {
		return fmt.Errorf("mute or unmute the NICs of containers: %w", err)
	}
	return nil
}

func setMuted(l netlink.Link, muted bool) error {
	const xdpDrop, detach = 1, -1
	if !muted {
		return netlink.LinkSetXdpFdWithFlags(l, detach, unix.XDP_FLAGS_SKB_MODE)
	}
	drop, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Name: "sauh_mute", Type: ebpf.XDP, Instructions: asm.Instructions{asm.Mov.Imm(asm.R0, xdpDrop), asm.Return()},
	})
	if err != nil {
		return err
	}
	defer func() { _ = drop.Close() }()
	return netlink.LinkSetXdpFdWithFlags(l, drop.FD(), unix.XDP_FLAGS_SKB_MODE)
}
