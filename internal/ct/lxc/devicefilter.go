package lxc

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
)

// filterDevices enforces the device rules of s in the guest's cgroup, in place of earlier ones. The filter is above
// the cgroups that LXC creates, so it stays when the container reboots.
func filterDevices(s Spec, group sys.Cgroup) error {
	rules, err := s.deviceRules()
	if err != nil {
		return err
	}
	if err := replaceFilter(group.Child(payloadCgroup), rules); err != nil {
		return fmt.Errorf("restrict the devices of container %s: %w", s.VMID, err)
	}
	return nil
}

func replaceFilter(group sys.Cgroup, rules []deviceRule) error {
	dir, err := os.Open(string(group))
	if err != nil {
		return err
	}
	defer dir.Close()
	target := int(dir.Fd())
	old, err := link.QueryPrograms(link.QueryOptions{Target: target, Attach: ebpf.AttachCGroupDevice})
	denies := slices.ContainsFunc(rules, func(r deviceRule) bool { return !r.allow })
	if !denies && (err != nil || len(old.Programs) == 0) {
		return nil // no filter is needed, so the kernel need not support one
	} else if err != nil {
		return err
	}
	program, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Name: "sauh_devices", Type: ebpf.CGroupDevice, Instructions: compileRules(rules),
	})
	if err != nil {
		return err
	}
	// With this flag, the container's own filters add to this one.
	err = link.RawAttachProgram(link.RawAttachProgramOptions{
		Target: target, Program: program, Attach: ebpf.AttachCGroupDevice, Flags: unix.BPF_F_ALLOW_MULTI,
	})
	if err := errors.Join(err, program.Close()); err != nil {
		return err
	}
	for _, attached := range old.Programs {
		program, err := ebpf.NewProgramFromID(attached.ID)
		if err != nil {
			return err
		}
		err = link.RawDetachProgram(link.RawDetachProgramOptions{
			Target: target, Program: program, Attach: ebpf.AttachCGroupDevice,
		})
		if err := errors.Join(err, program.Close()); err != nil {
			return err
		}
	}
	return nil
}

// compileRules returns an eBPF program that goes through the rules from the last to the first, until all requested
// kinds of access are allowed or one is denied. Its context is the kernel's bpf_cgroup_dev_ctx.
func compileRules(rules []deviceRule) asm.Instructions {
	const kind, undecided, major, minor = asm.R2, asm.R3, asm.R4, asm.R5
	code := asm.Instructions{
		asm.LoadMem(kind, asm.R1, 0, asm.Word), asm.Mov.Reg32(undecided, kind),
		asm.And.Imm32(kind, 0xffff), asm.RSh.Imm32(undecided, 16),
		asm.LoadMem(major, asm.R1, 4, asm.Word), asm.LoadMem(minor, asm.R1, 8, asm.Word),
	}
	for i, r := range slices.Backward(rules) {
		next := "after" + strconv.Itoa(i)
		for _, field := range []struct {
			register asm.Register
			value    int32
		}{{kind, r.kind}, {major, r.major}, {minor, r.minor}} {
			if field.value != anyDevice {
				code = append(code, asm.JNE.Imm(field.register, field.value, next))
			}
		}
		if r.allow {
			code = append(code, asm.And.Imm32(undecided, ^r.access), asm.JEq.Imm(undecided, 0, "allow"))
		} else {
			code = append(code, asm.Mov.Reg32(asm.R0, undecided), asm.And.Imm32(asm.R0, r.access),
				asm.JEq.Imm(asm.R0, 0, next), asm.Mov.Imm(asm.R0, 0), asm.Return())
		}
		code = append(code, asm.Mov.Imm(asm.R0, 0).WithSymbol(next))
	}
	return append(code, asm.Mov.Imm(asm.R0, 1).WithSymbol("allow"), asm.Return())
}
