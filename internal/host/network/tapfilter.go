package network

import (
	"errors"
	"fmt"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
)

// A tap filter is a pair of BPF programs, one per direction, that the kernel runs for each packet of a tap. They put a
// NIC into its VLAN, even on a bridge that is not VLAN-aware, and drop traffic above its rate limit. They need only the
// kernel's bpf classifier. The kernel lists them under the name "gate".
//
// A packet that the filter cannot handle is dropped, so traffic never leaks out of its VLAN.

// direction is a packet's direction, as the kernel's ingress or egress hook.
type direction uint32

const (
	fromGuest direction = netlink.HANDLE_MIN_INGRESS
	toGuest   direction = netlink.HANDLE_MIN_EGRESS
)

const (
	// burst is the size of the token bucket in bytes. With less, a fast NIC never reaches its rate.
	burst = 1 << 20
	// maxRate keeps the product of the rate and the nanoseconds in a second within 64 bits.
	maxRate = 10_000_000_000
	second  = 1_000_000_000
)

// setTapFilter replaces a tap's filter with the one that t needs, or removes it.
func setTapFilter(tap netlink.Link, t Tap) error {
	hooks := &netlink.Clsact{
		LinkIndex: tap.Attrs().Index, Handle: netlink.MakeHandle(0xffff, 0), Parent: netlink.HANDLE_CLSACT,
	}
	if t.Tag == 0 && t.Trunks == nil && t.BytesPerSecond == 0 {
		if err := netlink.QdiscDel(hooks); err != nil && !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.EINVAL) {
			return fmt.Errorf("remove VLAN and rate limit filter: %w", err)
		}
		return nil
	}
	if err := netlink.QdiscAdd(hooks); err != nil && !errors.Is(err, unix.EEXIST) {
		return tapFilterError(err)
	}
	for _, d := range []direction{fromGuest, toGuest} {
		if err := installTapFilter(tap, t, d); err != nil {
			return tapFilterError(err)
		}
	}
	return nil
}

func tapFilterError(err error) error {
	return model.Errorf(model.ErrUnavailable, "this node's kernel does not support VLAN filtering or rate limits: "+
		"the sch_ingress and cls_bpf modules are required (%v)", err)
}

func installTapFilter(tap netlink.Link, t Tap, d direction) error {
	bucket, err := ebpf.NewMap(&ebpf.MapSpec{
		Name: "bucket", Type: ebpf.Array, KeySize: 4, ValueSize: 16, MaxEntries: 1,
	})
	if err != nil {
		return err
	}
	defer func() { _ = bucket.Close() }()
	program, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Name: "gate", Type: ebpf.SchedCLS, Instructions: tapFilterProgram(t, d, bucket.FD()),
	})
	if err != nil {
		return err
	}
	defer func() { _ = program.Close() }()
	return netlink.FilterReplace(&netlink.BpfFilter{
		LinkIndex: tap.Attrs().Index, Parent: uint32(d), Handle: 1, Priority: 1, Protocol: unix.ETH_P_ALL,
		Fd: program.FD(), Name: "gate", DirectAction: true,
	})
}

// Offsets of the fields of struct __sk_buff that the filter reads.
const (
	skbLen         = 0
	skbVLANPresent = 20
	skbVLANTCI     = 24
)

// tapFilterProgram returns the program for one direction. bucket is the map with the available bytes and the time of
// the last update.
func tapFilterProgram(t Tap, d direction, bucket int) asm.Instructions {
	p := asm.Instructions{asm.Mov.Reg(asm.R6, asm.R1)}
	if t.BytesPerSecond > 0 {
		p = append(p, limit(min(t.BytesPerSecond, maxRate), bucket)...)
	}
	if t.Tag > 0 || t.Trunks != nil {
		p = append(p, vlan(t, d)...)
	}
	return append(p,
		asm.Mov.Imm(asm.R0, int32(netlink.TC_ACT_OK)).WithSymbol("pass"), asm.Return(),
		asm.Mov.Imm(asm.R0, int32(netlink.TC_ACT_SHOT)).WithSymbol("drop"), asm.Return(),
	)
}

// limit implements a token bucket: it drops a packet that is larger than the available bytes. A race between two CPUs
// may let one packet too many pass.
func limit(rate int64, bucket int) asm.Instructions {
	return asm.Instructions{
		asm.LoadMapValue(asm.R7, bucket, 0),
		asm.FnKtimeGetNs.Call(),
		asm.LoadMem(asm.R1, asm.R7, 8, asm.DWord),
		asm.StoreMem(asm.R7, 8, asm.R0, asm.DWord),
		asm.Sub.Reg(asm.R0, asm.R1),
		asm.JLE.Imm(asm.R0, second, "earn"),
		asm.Mov.Imm(asm.R0, second),
		asm.LoadImm(asm.R1, rate, asm.DWord).WithSymbol("earn"),
		asm.Mul.Reg(asm.R0, asm.R1),
		asm.Div.Imm(asm.R0, second),
		asm.LoadMem(asm.R1, asm.R7, 0, asm.DWord),
		asm.Add.Reg(asm.R0, asm.R1),
		asm.JLE.Imm(asm.R0, burst, "spend"),
		asm.Mov.Imm(asm.R0, burst),
		asm.LoadMem(asm.R1, asm.R6, skbLen, asm.Word).WithSymbol("spend"),
		asm.StoreMem(asm.R7, 0, asm.R0, asm.DWord),
		asm.JLT.Reg(asm.R0, asm.R1, "drop"),
		asm.Sub.Reg(asm.R0, asm.R1),
		asm.StoreMem(asm.R7, 0, asm.R0, asm.DWord),
	}
}

// vlan tags untagged packets from the guest with the NIC's VLAN, removes that tag on the way to the guest, and passes
// the trunks' packets unchanged.
func vlan(t Tap, d direction) asm.Instructions {
	p := asm.Instructions{
		asm.LoadMem(asm.R1, asm.R6, skbVLANPresent, asm.Word),
		asm.JEq.Imm(asm.R1, 0, "untagged"),
		asm.LoadMem(asm.R2, asm.R6, skbVLANTCI, asm.Word),
		asm.And.Imm(asm.R2, 0xfff),
	}
	if t.Tag > 0 && d == toGuest {
		p = append(p, asm.JEq.Imm(asm.R2, int32(t.Tag), "own"))
	}
	for i, r := range t.Trunks {
		next := fmt.Sprintf("after%d", i)
		p = append(p,
			asm.JLT.Imm(asm.R2, int32(r.First), next), asm.JLE.Imm(asm.R2, int32(r.Last), "pass"),
			asm.Mov.Reg(asm.R2, asm.R2).WithSymbol(next))
	}
	p = append(p, asm.Ja.Label("drop"))
	switch {
	case t.Tag == 0:
		return append(p, asm.Ja.Label("pass").WithSymbol("untagged"))
	case d == toGuest:
		return append(p,
			asm.Ja.Label("drop").WithSymbol("untagged"),
			asm.Mov.Reg(asm.R1, asm.R6).WithSymbol("own"),
			asm.FnSkbVlanPop.Call(), asm.JNE.Imm(asm.R0, 0, "drop"))
	}
	return append(p,
		asm.Mov.Reg(asm.R1, asm.R6).WithSymbol("untagged"),
		asm.Mov.Imm(asm.R2, 0), // the kernel defaults to 802.1Q
		asm.Mov.Imm(asm.R3, int32(t.Tag)),
		asm.FnSkbVlanPush.Call(), asm.JNE.Imm(asm.R0, 0, "drop"))
}
