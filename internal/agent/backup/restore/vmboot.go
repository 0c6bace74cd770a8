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

// testedKeys are the settings that the temporary VM of a boot test, which checks that a backup boots, keeps besides its
// restored disks.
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
		j.conf.Delete("vga") // these would open a SPICE port or use the node's GPU
	}
	// With reboot=0, QEMU exits when a crash resets the machine, so a reboot loop is not mistaken for a boot in
	// progress.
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
	// there is no recent sample, so the result is unknown
	case watch.now == 0 || time.Since(began)-watch.now > steadyTime:
		return "", errors.Join(errors.New("cannot read the state of the VM"), unreadable)
	case vm.Agent != nil:
		return "", notBootedError("the guest agent did not answer in time; " + watch.describe())
	case !watch.booted(steadyTime):
		return "", notBootedError("when the timeout expired, " + watch.describe())
	case watch.firstWrite == 0:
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

// cpuActivity describes the vCPUs in one sample. A field is set if it applies to at least one vCPU.
type cpuActivity struct {
	// kernel means that a vCPU runs with paging in the upper half of the address space. Firmware and boot loaders use
	// the lower half.
	kernel bool
	// idle means that a vCPU has halted in the kernel with interrupts enabled. After a panic, vCPUs spin or halt with
	// interrupts disabled.
	idle bool
	// user means that a vCPU runs a user program.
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
	// firstKernel, firstUser and firstWrite are when an operating system first ran, ran a user program, and wrote to a
	// disk.
	firstKernel, firstUser, firstWrite time.Duration
	// lastAlive is when it last idled or ran a user program.
	lastAlive time.Duration
	// baseline is what the boot loader has written, in bytes.
	baseline int64
}

func (w *bootWatch) add(now time.Duration, s sample) {
	w.now = now
	if w.firstKernel == 0 && (s.kernel || s.user) {
		w.firstKernel, w.baseline = now, s.written
	}
	if w.firstUser == 0 && s.user {
		w.firstUser = now
	}
	if w.firstWrite == 0 && w.firstKernel != 0 && s.written > w.baseline {
		w.firstWrite = now
	}
	if s.idle || s.user {
		w.lastAlive = now
	}
}

func (w *bootWatch) isAlive() bool { return w.lastAlive != 0 && w.now-w.lastAlive <= aliveWindow }

// booted reports whether the system is alive steadyTime after its first disk write. If it has not written, it must be
// alive for the duration readOnly after its first user program.
func (w *bootWatch) booted(readOnly time.Duration) bool {
	if w.firstWrite != 0 {
		return w.isAlive() && w.lastAlive-w.firstWrite >= steadyTime
	}
	return w.isAlive() && w.firstUser != 0 && w.lastAlive-w.firstUser >= readOnly
}

// describe says what was observed.
func (w *bootWatch) describe() string {
	switch {
	case w.firstKernel == 0:
		return "no operating system had started: the vCPUs ran only firmware or a boot loader"
	case !w.isAlive():
		return "a kernel had started, but its vCPUs neither idled nor ran programs, as after a kernel panic"
	case w.firstWrite != 0:
		return fmt.Sprintf("an operating system started, wrote to its disks and was still alive %s later",
			(w.lastAlive - w.firstWrite).Round(time.Second))
	case w.firstUser != 0:
		return fmt.Sprintf("an operating system started, ran user programs and was still alive %s later",
			(w.lastAlive - w.firstUser).Round(time.Second))
	}
	return "a kernel started, but no user program and no disk write was observed"
}
