package network

import (
	"errors"
	"fmt"
	"os"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	bpflink "github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// EgressBlocker drops every IP packet that the sockets of a cgroup send, including retransmissions and packets for
// the loopback interface. A socket belongs to the cgroup in which it was created. A block is part of the cgroup: it
// outlasts this process, and after the cgroup is removed it stays in force until the last of its sockets is gone.
type EgressBlocker struct{ drop *ebpf.Program }

// NewEgressBlocker loads the BPF program. The caller closes the blocker.
func NewEgressBlocker() (*EgressBlocker, error) {
	drop, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Name: "sauh_block", Type: ebpf.CGroupSKB, AttachType: ebpf.AttachCGroupInetEgress,
		Instructions: asm.Instructions{asm.Mov.Imm(asm.R0, 0), asm.Return()},
	})
	if err != nil {
		return nil, fmt.Errorf("load a cgroup BPF program: %w", err)
	}
	return &EgressBlocker{drop}, nil
}

// Close releases the program. Blocks stay in force.
func (b *EgressBlocker) Close() error { return b.drop.Close() }

// Block blocks the cgroup with the given directory. It is idempotent. If the cgroup does not exist, the error is
// fs.ErrNotExist.
func (b *EgressBlocker) Block(cgroup string) error {
	dir, err := os.Open(cgroup)
	if err == nil {
		defer dir.Close()
		// Without flags, a cgroup has one program, which any process can replace or detach.
		err = bpflink.RawAttachProgram(bpflink.RawAttachProgramOptions{
			Target: int(dir.Fd()), Program: b.drop, Attach: ebpf.AttachCGroupInetEgress,
		})
	}
	if err != nil {
		return fmt.Errorf("block the connections of cgroup %s: %w", cgroup, err)
	}
	return nil
}

// Unblock lifts a block, also one that another process has set. A cgroup that is not blocked or does not exist is no
// error.
func (b *EgressBlocker) Unblock(cgroup string) error {
	dir, err := os.Open(cgroup)
	if err == nil {
		defer dir.Close()
		err = bpflink.RawDetachProgram(bpflink.RawDetachProgramOptions{
			Target: int(dir.Fd()), Program: b.drop, Attach: ebpf.AttachCGroupInetEgress,
		})
	}
	if err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("unblock the connections of cgroup %s: %w", cgroup, err)
	}
	return nil
}

// DropUnresolved discards the packets that wait for an ARP or NDP reply, as the kernel does by itself after three
// seconds. They have already passed an [EgressBlocker]. It can wait for the kernel's lock on the network configuration.
func DropUnresolved() error {
	entries, err := netlink.NeighList(0, netlink.FAMILY_ALL)
	for _, e := range entries { // an interrupted listing returns entries too
		if e.State&netlink.NUD_INCOMPLETE == 0 {
			continue
		}
		if failed := netlink.NeighDel(&e); !errors.Is(failed, unix.ENOENT) {
			err = errors.Join(err, failed)
		}
	}
	if err != nil {
		return fmt.Errorf("discard packets that wait for address resolution: %w", err)
	}
	return nil
}
