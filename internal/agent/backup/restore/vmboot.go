package restore

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/wait"
)

// testedKeys are the settings that the VM of a boot test keeps, besides its restored disks.
const testedKeys = "acpi agent arch bios boot bootdisk cores cpu cpulimit hotplug kvm localtime machine memory meta " +
	"numa ostype scsihw smbios1 smp sockets startdate tablet tdf vcpus vga vmgenid"

func (vms) isolate(j *job) error {
	for _, key := range j.conf.Keys() {
		var err error
		switch family, _, _ := pveconf.SplitIndex(key); {
		case slices.Contains(strings.Fields(testedKeys), key):
		case slices.ContainsFunc(j.volumes, func(v volume) bool { return v.key == key }):
		case family == "net":
			err = disconnect(j.conf, key)
		case family == "serial": // the guest may have its console there
			err = j.conf.Set(key, "socket")
		default:
			err = removeDevice(j.conf, key)
		}
		if err != nil {
			return err
		}
	}
	if display := j.conf.VGA().Type; strings.HasPrefix(display, "qxl") || display == "virtio-gl" {
		j.conf.Delete("vga") // SPICE, and the node's GPU
	}
	// With reboot=0, a crash that resets the machine ends it, and is not mistaken for a boot in progress.
	return errors.Join(j.conf.Set("name", "boot-test"), j.conf.Set("reboot", "0"))
}

// disconnect keeps a NIC as hardware, which guests depend on, but without its bridge and its network boot. In a guest
// with pveconf.LockCreate, such a NIC is connected to nothing.
func disconnect(conf *pveconf.Guest, key string) error {
	value, _ := conf.Get(key)
	nic, err := pveconf.ParseNet(key, value)
	if err != nil {
		return err
	}
	return errors.Join(removeDevice(conf, key), conf.Set(key, nic.Model+"="+nic.MAC))
}

const (
	// sampleInterval is short enough to catch user programs during a fast boot.
	sampleInterval = 100 * time.Millisecond
	// queryTimeout bounds one request to QEMU or to the guest agent.
	queryTimeout = 2 * time.Second
	// steadyTime is how long a system must stay alive after it has written to its disks. Without writes it gets
	// readOnlyTime, in which most systems mount their root file system.
	steadyTime   = 10 * time.Second
	readOnlyTime = time.Minute
	// aliveWindow is how old the last sign of life may be.
	aliveWindow = 3 * time.Second
)

func (vms) awaitBoot(ctx context.Context, p *guest.Process, logf guest.Logf) (string, error) {
	vm := qemuvm.Of(p)
	if vm.Agent != nil {
		logf("waiting for the guest agent")
	} else {
		logf("the VM has no guest agent; watching its vCPUs and disks")
	}
	var watch bootWatch
	var unreadable error
	began := time.Now()
	for ; ctx.Err() == nil; wait.Sleep(ctx, sampleInterval) {
		select {
		case <-p.Done():
			return "", notBootedError("the VM reset or powered off; " + watch.describe())
		default:
		}
		if vm.Agent != nil && ping(ctx, vm) == nil {
			return "the guest agent answered", nil
		}
		s, err := takeSample(ctx, vm)
		if err != nil {
			unreadable = err
			continue
		}
		switch s.status {
		case "running":
		case "guest-panicked", "shutdown":
			return "", notBootedError("QEMU reports the state " + s.status)
		default: // such as a full storage, which is not the backup's fault
			return "", fmt.Errorf("the VM stopped in the state %s", s.status)
		}
		if watch.add(time.Since(began), s); vm.Agent == nil && watch.booted(readOnlyTime) {
			break
		}
	}
	switch err := ctx.Err(); {
	case errors.Is(err, context.Canceled):
		return "", context.Cause(ctx)
	case watch.now == 0 || time.Since(began)-watch.now > steadyTime: // old samples prove nothing
		return "", errors.Join(errors.New("cannot read the state of the VM"), unreadable)
	case vm.Agent != nil:
		return "", notBootedError("the guest agent did not answer in time; " + watch.describe())
	case !watch.booted(steadyTime):
		return "", notBootedError("when the timeout expired, " + watch.describe())
	case watch.wrote == 0:
		logf("WARN: the system wrote nothing to its disks, so it may be a rescue shell; a guest agent gives a " +
			"certain result")
	}
	return watch.describe(), nil
}

func ping(ctx context.Context, vm *qemuvm.VM) error {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	return vm.Agent.Ping(ctx)
}

// sample is the state of a VM at one instant.
type sample struct {
	status string
	cpuActivity
	written int64 // bytes, to all disks
}

func takeSample(ctx context.Context, vm *qemuvm.VM) (sample, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	var (
		run       struct{ Status string }
		registers string
		disks     []struct {
			Stats struct {
				Written int64 `json:"wr_bytes"`
			}
			Device, Qdev string
		}
	)
	err := errors.Join(
		vm.Execute(ctx, "query-status", nil, &run),
		vm.Execute(ctx, "human-monitor-command", map[string]string{"command-line": "info registers -a"}, &registers),
		vm.Execute(ctx, "query-blockstats", nil, &disks),
	)
	s := sample{status: run.Status, cpuActivity: parseRegisters(registers)}
	for _, d := range disks {
		if !strings.Contains(d.Device+d.Qdev, "flash") { // the firmware's variables
			s.written += d.Stats.Written
		}
	}
	return s, err
}

// cpuActivity is what at least one vCPU does.
type cpuActivity struct {
	// kernel: it runs with paging in the upper half of the address space. Firmware and boot loaders use the lower.
	kernel bool
	// idle: it has halted there with interrupts enabled. After a panic, vCPUs spin or halt with interrupts disabled.
	idle bool
	// user: it runs a user program.
	user bool
}

var cpuRegisters = regexp.MustCompile(
	`(?s)\b[RE]IP=([0-9a-f]+) [RE]FL=([0-9a-f]+) .*? CPL=(\d) .*?HLT=(\d).*?CR0=([0-9a-f]+)`)

// parseRegisters reads the output of the monitor command "info registers -a".
func parseRegisters(text string) (a cpuActivity) {
	const interruptFlag, pagingBit = 1 << 9, 1 << 31
	for _, m := range cpuRegisters.FindAllStringSubmatch(text, -1) {
		flags, _ := strconv.ParseUint(m[2], 16, 64)
		cr0, _ := strconv.ParseUint(m[5], 16, 64)
		if cr0&pagingBit == 0 {
			continue
		}
		kernel := m[3] == "0" && m[1][0] >= '8' // the address is printed in the CPU's width
		a.kernel = a.kernel || kernel
		a.idle = a.idle || kernel && m[4] == "1" && flags&interruptFlag != 0
		a.user = a.user || m[3] == "3"
	}
	return a
}

// bootWatch decides from samples whether a VM without a guest agent has booted. Times count from the VM's start, and 0
// is never.
type bootWatch struct {
	now time.Duration
	// kernel, user and wrote are when an operating system first ran, ran a user program, and wrote to a disk.
	kernel, user, wrote time.Duration
	// alive is when it last idled or ran a user program.
	alive time.Duration
	// baseline is what the boot loader has written, in bytes.
	baseline int64
}

func (w *bootWatch) add(now time.Duration, s sample) {
	w.now = now
	if w.kernel == 0 && (s.kernel || s.user) {
		w.kernel, w.baseline = now, s.written
	}
	if w.user == 0 && s.user {
		w.user = now
	}
	if w.wrote == 0 && w.kernel != 0 && s.written > w.baseline {
		w.wrote = now
	}
	if s.idle || s.user {
		w.alive = now
	}
}

func (w *bootWatch) isAlive() bool { return w.alive != 0 && w.now-w.alive <= aliveWindow }

// booted reports whether the system is still alive some time after it wrote to a disk or, failing that, readOnly after
// it ran a user program.
func (w *bootWatch) booted(readOnly time.Duration) bool {
	if w.wrote != 0 {
		return w.isAlive() && w.alive-w.wrote >= steadyTime
	}
	return w.isAlive() && w.user != 0 && w.alive-w.user >= readOnly
}

// describe says what was observed.
func (w *bootWatch) describe() string {
	switch {
	case w.kernel == 0:
		return "no operating system had started: the vCPUs ran only firmware or a boot loader"
	case !w.isAlive():
		return "a kernel had started, but its vCPUs neither idled nor ran programs, as after a kernel panic"
	case w.wrote != 0:
		return fmt.Sprintf("an operating system started, wrote to its disks and was still alive %s later",
			(w.alive - w.wrote).Round(time.Second))
	case w.user != 0:
		return fmt.Sprintf("an operating system started, ran user programs and was still alive %s later",
			(w.alive - w.user).Round(time.Second))
	}
	return "a kernel started, but no user program and no disk write was observed"
}
