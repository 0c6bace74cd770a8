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

// A gate is a pair of small programs that the kernel runs for each packet of a tap, one in each direction. They put a card into its
// VLAN, also on a bridge that knows none, and drop what is beyond its rate. It takes nothing but the kernel's classifier bpf.
//
// A packet that a gate cannot handle is dropped: what belongs to a VLAN never leaves it.

// direction is the way of a packet, as the kernel names the two hooks of a device.
type direction uint32

const (
	fromGuest direction = netlink.HANDLE_MIN_INGRESS
	toGuest   direction = netlink.HANDLE_MIN_EGRESS
)

const (
	// burst is how many bytes may pass at once: less, and a fast card never reaches its rate.
	burst = 1 << 20
	// maxRate keeps a second's bytes, counted in billionths, below 64 bits.
	maxRate = 10_000_000_000
	second  = 1_000_000_000
)

// setGate gives a tap the gate that t asks for, or none, in the place of the one it had.
func setGate(tap netlink.Link, t Tap) error {
	hooks := &netlink.Clsact{QdiscAttrs: netlink.QdiscAttrs{
		LinkIndex: tap.Attrs().Index, Handle: netlink.MakeHandle(0xffff, 0), Parent: netlink.HANDLE_CLSACT,
	}}
	if t.Tag == 0 && t.Trunks == nil && t.BytesPerSecond == 0 {
		if err := netlink.QdiscDel(hooks); err != nil && !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.EINVAL) {
			return fmt.Errorf("remove VLAN and rate limit filter: %w", err)
		}
		return nil
	}
	if err := netlink.QdiscAdd(hooks); err != nil && !errors.Is(err, unix.EEXIST) {
		return gateError(err)
	}
	for _, d := range []direction{fromGuest, toGuest} {
		if err := install(tap, t, d); err != nil {
			return gateError(err)
		}
	}
	return nil
}

func gateError(err error) error {
	return model.Errorf(model.ErrUnavailable, "this node's kernel does not support VLAN filtering or rate limits: the sch_ingress and cls_bpf modules are required (%v)", err)
}

func install(tap netlink.Link, t Tap, d direction) error {
	bucket, err := ebpf.NewMap(&ebpf.MapSpec{Name: "bucket", Type: ebpf.Array, KeySize: 4, ValueSize: 16, MaxEntries: 1})
	if err != nil {
		return err
	}
	defer func() { _ = bucket.Close() }()
	program, err := ebpf.NewProgram(&ebpf.ProgramSpec{Name: "gate", Type: ebpf.SchedCLS, Instructions: gate(t, d, bucket.FD())})
	if err != nil {
		return err
	}
	defer func() { _ = program.Close() }()
	return netlink.FilterReplace(&netlink.BpfFilter{
		FilterAttrs: netlink.FilterAttrs{LinkIndex: tap.Attrs().Index, Parent: uint32(d), Handle: 1, Priority: 1, Protocol: unix.ETH_P_ALL},
		Fd:          program.FD(), Name: "gate", DirectAction: true,
	})
}

// Where the kernel's struct __sk_buff has what a gate reads.
const (
	skbLen         = 0
	skbVLANPresent = 20
	skbVLANTCI     = 24
)

// gate is the program for one direction; bucket holds the bytes that may pass and when that was counted.
func gate(t Tap, d direction, bucket int) asm.Instructions {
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

// limit drops what is longer than the bytes that have come together since the last packet. Two processors that count at once may let
// a packet too many pass.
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

// vlan gives packets without a tag the card's own, takes that off again, and lets the trunks' pass as they are.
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
		asm.Mov.Imm(asm.R2, 0), // the kernel takes 802.1Q
		asm.Mov.Imm(asm.R3, int32(t.Tag)),
		asm.FnSkbVlanPush.Call(), asm.JNE.Imm(asm.R0, 0, "drop"))
}
