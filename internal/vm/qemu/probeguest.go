package qemu

import (
	"context"
	_ "embed" // the probe's boot disk
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// probeDisk is a boot image that imitates the first 100 ms of a kernel and then makes QEMU exit. Its source is
// probe/boot.asm.
//
//go:embed probe/boot.bin
var probeDisk []byte

const (
	probeDiskSize = 16 << 20 // the firmware wants a disk with at least one cylinder
	probePassed   = 33       // QEMU's status for 0x10 on the exit port: 2·0x10+1
	probeInterval = 50 * time.Millisecond
	// maxCPUSample caps the CPU time of one interval: a node that is a VM charges its own pauses to the process.
	maxCPUSample = 4 * probeInterval
)

// bootOutcome is how a boot of the probe guest, the tiny guest that tests an accelerator, ended.
type bootOutcome int

const (
	bootPassed     bootOutcome = iota
	bootFailed                 // QEMU or KVM reported an error
	bootTooSlow                // it used up its CPU time
	bootUnfinished             // it timed out or was killed, which says nothing about the accelerator
)

// bootProgress is the time that a boot has taken so far. workCPU is the part of cpu spent in the work loop.
type bootProgress struct{ elapsed, cpu, workCPU time.Duration }

type bootResult struct {
	bootProgress
	outcome bootOutcome
	reason  string // why it did not pass
}

// probeGuest boots the probe's disk, with its files in dir.
type probeGuest struct{ dir string }

// boot runs the guest for at most limit, or until tooSlow returns true. tooSlow may be nil.
func (g probeGuest) boot(
	ctx context.Context, accel string, limit time.Duration, tooSlow func(bootProgress) bool,
) bootResult {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	base := filepath.Join(g.dir, accel)
	disk, steps, stderr := base+".raw", base+".out", base+".err"
	log, err := os.Create(stderr)
	if err != nil {
		return bootResult{outcome: bootFailed, reason: err.Error()}
	}
	defer log.Close()
	cmd := probeCommand(ctx, accel, disk, steps)
	cmd.Stderr = log
	runtime.LockOSThread() // Pdeathsig is tied to the thread
	defer runtime.UnlockOSThread()
	err = errors.Join(os.WriteFile(steps, nil, 0o600), os.WriteFile(disk, probeDisk, 0o600),
		os.Truncate(disk, probeDiskSize))
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return bootResult{outcome: bootFailed, reason: err.Error()}
	}
	r := bootResult{outcome: bootUnfinished}
	began, last := time.Now(), time.Duration(0)
	err = waitPolling(cmd, func() {
		now := cpuTime(cmd.Process.Pid)
		used := min(max(now-last, 0), maxCPUSample)
		last, r.elapsed, r.cpu = now, time.Since(began), r.cpu+used
		if strings.HasSuffix(readFileOrEmpty(steps), "X") {
			r.workCPU += used
		}
		if kvmFault(readFileOrEmpty(stderr)) != "" {
			cancel()
		} else if tooSlow != nil && tooSlow(r.bootProgress) {
			r.outcome = bootTooSlow
			cancel()
		}
	})
	r.elapsed = time.Since(began)
	state, how := cmd.ProcessState, "a probe guest "+describeProgress(readFileOrEmpty(steps))
	switch fault := kvmFault(readFileOrEmpty(stderr)); {
	case r.outcome == bootTooSlow:
		r.reason = fmt.Sprintf("%s in %s of CPU time, which is slower than emulation", how, r.cpu.Round(time.Second))
	case state != nil && state.ExitCode() == probePassed && readFileOrEmpty(steps) == "SPLXW":
		r.outcome, r.cpu = bootPassed, state.UserTime()+state.SystemTime()
	case fault != "":
		r.outcome, r.reason = bootFailed, how+": "+fault
	case ctx.Err() != nil:
		r.reason = fmt.Sprintf("%s within %s", how, limit)
	case state != nil && state.Sys().(syscall.WaitStatus).Signal() == syscall.SIGKILL:
		r.reason = how + " before it was killed"
		<-ctx.Done() // probably for lack of memory, so do not retry at once
	default:
		r.outcome, r.reason = bootFailed, fmt.Sprintf("%s: %v %s", how, err, lastErrorLine(readFileOrEmpty(stderr)))
	}
	return r
}

func probeCommand(ctx context.Context, accel, disk, steps string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, Binary,
		"-no-user-config", "-nodefaults", "-display", "none", "-no-reboot", "-accel", accel, "-m", "size=64M",
		"-boot", "strict=on",
		"-chardev", "file,id=said,path="+escape(steps), "-device", "isa-debugcon,iobase=0xe9,chardev=said",
		"-device", "isa-debug-exit,iobase=0xf4,iosize=4",
		"-blockdev", asJSON(Argument{{"driver", "file"}, {"node-name", "disk"}, {"filename", disk}}),
		"-blockdev", asJSON(Argument{{"driver", "raw"}, {"node-name", "fmt"}, {"file", "disk"}}),
		"-device", "virtio-blk-pci,drive=fmt,bootindex=1")
	// The probe dies with the agent (Sauh's per-node service). In its own session it has a guest's scheduling weight:
	// in the agent's (see sys.SetSessionNice), a spinning probe would starve the guests.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	return cmd
}

// waitPolling waits for a started command and calls poll at every probeInterval meanwhile.
func waitPolling(cmd *exec.Cmd, poll func()) error {
	done := make(chan error, 1)
	go func() { done <- cmd.Wait() }()
	for {
		select {
		case err := <-done:
			return err
		case <-time.After(probeInterval):
			poll()
		}
	}
}

// cpuTime is the CPU time of all threads of a process, or 0 if it has exited.
func cpuTime(pid int) time.Duration {
	var t unix.Timespec
	clock := ^int32(pid)<<3 | 2 //nolint:gosec // as clock_getcpuclockid(3); a pid has 22 bits
	if unix.ClockGettime(clock, &t) != nil {
		return 0
	}
	return time.Duration(t.Nano())
}

func readFileOrEmpty(path string) string {
	text, _ := os.ReadFile(path) // a missing file is empty
	return string(text)
}

// kvmFault returns the line in which QEMU reports that KVM cannot run the guest. QEMU then pauses and does not exit.
func kvmFault(stderr string) string {
	for line := range strings.Lines(stderr) {
		for _, start := range []string{"KVM internal error", "KVM: entry failed", "error: kvm run failed"} {
			if strings.HasPrefix(line, start) {
				return strings.TrimSpace(line)
			}
		}
	}
	return ""
}

// describeProgress describes how far the probe guest got.
func describeProgress(steps string) string {
	switch {
	case strings.Contains(steps, "W"):
		return "passed all checks but did not exit"
	case strings.Contains(steps, "X"):
		return "reached 64-bit mode but did not finish its work"
	case strings.Contains(steps, "L"):
		return "reached 64-bit mode but did not return from its first exception"
	case strings.Contains(steps, "P"):
		return "reached 32-bit mode but did not enter 64-bit mode"
	case strings.Contains(steps, "S"):
		return "read its disk but did not enter 32-bit mode"
	}
	return "did not read its disk"
}
