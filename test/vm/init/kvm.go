package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/ha/guard"
	"sauh.dev/sauh/internal/host/sys"
)

// From linux/kvm.h and linux/vhost.h.
const (
	kvmCreateVM      = 0xAE01
	kvmCreateVCPU    = 0xAE41
	kvmSetUserMemory = 0x4020AE46
	kvmCreateIRQChip = 0xAE60
	kvmRun           = 0xAE80
	vhostSetOwner    = 0xAF01
)

// startKVM does to the kernel what QEMU does with KVM and vhost-net: it runs a virtual CPU, which halts, and starts a
// vhost worker.
func startKVM() error {
	kvm, kvmErr := unix.Open("/dev/kvm", unix.O_RDWR, 0)
	vhost, vhostErr := unix.Open("/dev/vhost-net", unix.O_RDWR, 0)
	page, pageErr := unix.Mmap(-1, 0, 4096, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_ANONYMOUS)
	err := errors.Join(kvmErr, vhostErr, pageErr)
	if err != nil {
		return err
	}
	ioctl := func(fd int, request uint) int {
		result, ioctlErr := unix.IoctlRetInt(fd, request)
		for errors.Is(ioctlErr, unix.EINTR) {
			result, ioctlErr = unix.IoctlRetInt(fd, request)
		}
		if ioctlErr != nil {
			err = errors.Join(err, fmt.Errorf("ioctl %#x: %w", request, ioctlErr))
		}
		return result
	}
	copy(page[0xFF0:], []byte{0xF4, 0xEB, 0xFD}) // at the reset vector: hlt, and jump back to it
	region := struct {
		slot, flags       uint32
		guest, size, host uint64
	}{guest: 0xFFFFF000, size: 4096, host: uint64(uintptr(unsafe.Pointer(&page[0])))}
	vm := ioctl(kvm, kvmCreateVM)
	ioctl(vm, kvmCreateIRQChip)
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(vm), kvmSetUserMemory, uintptr(unsafe.Pointer(&region)))
	if errno != 0 {
		return fmt.Errorf("set the guest's memory: %w", errno)
	}
	vcpu := ioctl(vm, kvmCreateVCPU)
	ioctl(vhost, vhostSetOwner)
	if err != nil {
		return err
	}
	go func() {
		runtime.LockOSThread()
		ioctl(vcpu, kvmRun)
		report("FAILED the virtual CPU stopped: %v", err)
	}()
	return nil
}

func guestGroup() sys.Cgroup {
	return sys.Cgroup(filepath.Join(guard.GuestsDir(guard.DefaultCgroupRoot), "100"))
}

// reportGroup reports the kernel's and the agent's view of the guest's cgroup, and where each thread sleeps.
func reportGroup() error {
	group := guestGroup()
	read := func(path ...string) []string {
		text, _ := os.ReadFile(filepath.Join(path...))
		return strings.Fields(string(text))
	}
	var threads []string
	for _, id := range read(string(group), "cgroup.threads") {
		threads = append(threads, strings.Join(append(read("/proc", id, "comm"), read("/proc", id, "wchan")...), ":"))
	}
	monitor, err := group.Monitor()
	if err != nil {
		return err
	}
	defer monitor.Close()
	frozen, err := group.Frozen()
	awake, monitorErr := monitor.Awake()
	report("GROUP frozen=%v awake=%v events=%v threads=%v", frozen, awake, read(string(group), "cgroup.events"),
		threads)
	return errors.Join(err, monitorErr)
}

// freezeAndFence has the guard (the node's self-fencing daemon) freeze and thaw the guest, and then fences the node.
func freezeAndFence(ctx context.Context, c *guard.Client, renewing *atomic.Bool) error {
	if err := errors.Join(reportGroup(), freezeAndThaw(ctx, c, renewing)); err != nil {
		return err
	}
	renewing.Store(false)
	if err := c.Fence(ctx, epoch+1); err != nil {
		return err
	}
	_, err := os.Stat(string(guestGroup()))
	report("FENCED removed=%v", errors.Is(err, os.ErrNotExist))
	return nil
}
