//go:build lab

package vmtest

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/lab/image"
)

// line is a line of the VM's output, with the VM's own timestamp.
type line struct {
	at   time.Duration
	text string
}

// build creates the initramfs, with the binary of `make build`.
func build(t *testing.T, modules string) (kernel, initrd string) {
	t.Helper()
	if _, err := exec.LookPath("qemu-system-x86_64"); err != nil {
		t.Fatal("needs the program qemu-system-x86_64: run scripts/setup.sh")
	}
	kernel, initrd, err := image.Direct(t.Context(), t.TempDir(), image.DirectOptions{
		Kernel: image.StandardKernel, Modules: strings.Fields("watchdog " + modules),
		Init: compile(t, "build", "sauh.dev/sauh/test/vm/init"), Programs: map[string]string{"sauh": "../../bin/sauh"},
	})
	if err != nil {
		t.Fatal(err)
	}
	return kernel, initrd
}

// boot runs a VM with the given modules until it powers itself off, and returns its output from all boots. The VM runs
// in simulated time: its clocks, the watchdog's included, advance by four nanoseconds per instruction and skip idle
// periods. So no time that it reports depends on the speed or the load of the host.
func boot(t *testing.T, scenario, modules string, options ...string) []line {
	t.Helper()
	kernel, initrd := build(t, modules)
	read, write, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "qemu-system-x86_64", append([]string{
		"-accel", "tcg", "-icount", "shift=2,sleep=off", "-rtc", "clock=vm",
		"-machine", "pc", "-m", "512", "-nodefaults", "-no-user-config", "-display", "none",
		"-kernel", kernel, "-initrd", initrd, "-append",
		"console=ttyS0 quiet loglevel=3 panic=1 mitigations=off no_timer_check rdinit=/init scenario=" + scenario,
		"-serial", "stdio", "-device", "i6300esb", "-action", "watchdog=reset",
	}, options...)...)
	cmd.Stdout, cmd.Stderr = write, write
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	_ = write.Close()
	stop := time.AfterFunc(vmTimeout, func() { _ = cmd.Process.Kill() })
	defer stop.Stop()
	var printed []line
	in := bufio.NewScanner(read)
	for in.Scan() {
		t.Log(in.Text())
		if l, err := parse(in.Text()); err == nil {
			printed = append(printed, l)
		}
	}
	if err := cmd.Wait(); err != nil {
		t.Errorf("QEMU: %v", err)
	}
	return printed
}

func parse(s string) (line, error) {
	if i := strings.Index(s, "sysrq: "); i >= 0 { // from the kernel
		return line{text: strings.TrimSpace(s[i:])}, nil
	}
	_, rest, ok := strings.Cut(s, "VM ")
	number, text, _ := strings.Cut(rest, " ")
	ms, err := strconv.Atoi(number)
	if !ok || err != nil {
		return line{}, errors.New("no line of init")
	}
	return line{time.Duration(ms) * time.Millisecond, strings.TrimSpace(text)}, nil
}

// find returns the index of the first line with the prefix, or fails the test.
func find(t *testing.T, printed []line, from int, prefix string) int {
	t.Helper()
	for i := from; i < len(printed); i++ {
		if strings.HasPrefix(printed[i].text, prefix) {
			return i
		}
	}
	t.Fatalf("the machine did not print %q", prefix)
	return 0
}

// The guard is the node's self-fencing daemon, and the only process that feeds the watchdog.
func TestWatchdogResetsAfterGuardIsKilledAndResetIsReported(t *testing.T) {
	t.Parallel()
	printed := boot(t, "kill", "i6300esb")
	first := find(t, printed, 0, "GUARD")
	if want := armedStatus("i6300ESB timer", "hardware"); printed[first].text != want {
		t.Errorf("got %s, want %s", printed[first].text, want)
	}
	kill := find(t, printed, first, "KILL")
	second := find(t, printed, kill, "GUARD")
	checkResetDelay(t, printed[kill], printed[second-1])
	if !strings.HasSuffix(printed[second].text, "reset=true") {
		t.Errorf("after the reset: %s", printed[second].text)
	}
}

// watchdogTimeout returns the timeout that the guard sets on the watchdog.
func watchdogTimeout() time.Duration { return lease.GuardParams().Watchdog }

// armedStatus returns the guard's expected watchdog status on a first boot.
func armedStatus(identity, grade string) string {
	return fmt.Sprintf("GUARD identity=%q grade=%s timeout=%d reset=false",
		identity, grade, int(watchdogTimeout().Seconds()))
}

// checkResetDelay checks how long the VM ran after its guard was killed. The VM prints a line every 50 ms.
func checkResetDelay(t *testing.T, kill, last line) {
	t.Helper()
	lived := last.at - kill.at
	t.Logf("the machine kept running for %v after the guard was killed", lived)
	if lived > watchdogTimeout()+100*time.Millisecond {
		t.Errorf("the machine kept running for %v, the watchdog has %v", lived, watchdogTimeout())
	}
	if lived < watchdogTimeout()/2 {
		t.Errorf("the machine stopped after %v, so not because of its watchdog", lived)
	}
}

func TestSoftdogResetsAndIsReportedAsLowerGrade(t *testing.T) {
	t.Parallel()
	// softdog keeps no boot status across a reset, so the VM exits there
	printed := boot(t, "kill", "softdog", "-no-reboot")
	first := find(t, printed, 0, "GUARD")
	if want := armedStatus("Software Watchdog", "software"); printed[first].text != want {
		t.Errorf("got %s, want %s", printed[first].text, want)
	}
	checkResetDelay(t, printed[find(t, printed, first, "KILL")], printed[len(printed)-1])
}

// mustPauseWithoutReset checks that the guest was frozen in time, stayed frozen and was thawed.
func mustPauseWithoutReset(t *testing.T, printed []line) {
	t.Helper()
	silence := find(t, printed, 0, "SILENCE")
	frozen := find(t, printed, silence, "FROZEN")
	if took := printed[frozen].at - printed[silence].at; took > lease.DefaultParams().Lease {
		t.Errorf("the guest was frozen %v after the last renewal, later than its lease", took)
	}
	var before, after int
	rested := find(t, printed, frozen, "RESTED")
	if _, err := fmt.Sscanf(printed[rested].text, "RESTED from %d to %d", &before, &after); err != nil ||
		before != after || before == 0 {
		t.Errorf("%s, %v", printed[rested].text, err)
	}
	find(t, printed, rested, "THAWED")
	for i, l := range printed {
		if strings.HasPrefix(l.text, "FAILED") || i > 0 && strings.HasPrefix(l.text, "GUARD") {
			t.Errorf("the machine printed %s", l.text)
		}
	}
}
