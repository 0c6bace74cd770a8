// Command init is PID 1 of the VMs that test/vm boots. It starts the guard, the self-fencing daemon that holds the
// watchdog and freezes guests when the node's lease expires. It then plays the agent, the per-node daemon that renews
// that lease, and reports its observations on the serial port. It does nothing outside a VM.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/ha/guard"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/lab/guest"
	"sauh.dev/sauh/internal/lab/guest/guesttest"
)

const (
	counterFile = "/run/count"
	epoch       = 1
	// freezeTime is how long a frozen guest is watched: four times the watchdog's timeout.
	freezeTime = 20 * time.Second
)

func main() {
	if len(os.Args) == 2 && os.Args[1] == "count" {
		count()
	}
	if len(os.Args) == 2 && os.Args[1] == "count-kvm" {
		if err := startKVM(); err != nil {
			report("FAILED %v", err)
			os.Exit(1)
		}
		count()
	}
	if os.Getpid() != 1 {
		fmt.Fprintln(os.Stderr, "this is the init of a virtual machine of test/vm and does nothing here")
		os.Exit(1)
	}
	if len(os.Args) > 1 {
		code := 0
		if err := runTests(context.Background()); err != nil {
			fmt.Println(err)
			code = 1
		}
		fmt.Println("VM ended", code)
	} else if err := run(context.Background()); err != nil {
		report("FAILED %v", err)
	}
	unix.Sync()
	_ = unix.Reboot(unix.LINUX_REBOOT_CMD_POWER_OFF)
	select {}
}

// report prints a line for the test, with the VM's boot time.
func report(format string, args ...any) {
	fmt.Printf("VM %d %s\n", sys.BootTime().Milliseconds(), fmt.Sprintf(format, args...))
}

// count is the guest process. It keeps writing a counter to a file.
func count() {
	for n := 1; ; n++ {
		_ = os.WriteFile(counterFile+".new", []byte(strconv.Itoa(n)), 0o644)
		_ = os.Rename(counterFile+".new", counterFile)
		<-time.After(10 * time.Millisecond)
	}
}

func counted() int {
	text, _ := os.ReadFile(counterFile)
	n, _ := strconv.Atoi(string(text))
	return n
}

func run(ctx context.Context) error {
	if err := mounts(); err != nil {
		return err
	}
	if err := guest.LoadModules(guest.ModuleDir); err != nil {
		return err
	}
	line, err := os.ReadFile("/proc/cmdline")
	if err != nil {
		return err
	}
	params := lease.DefaultParams()
	g, client, err := startGuard(ctx)
	if err != nil {
		return err
	}
	var renewing atomic.Bool
	renewing.Store(true)
	go func() { // renew the lease as the agent does
		for ; ; <-time.After(params.Renew) {
			if renewing.Load() {
				_ = client.Renew(ctx, epoch, sys.BootTime()+params.Lease)
			}
		}
	}()
	st, err := await(ctx, client, func(s guard.Status) bool { return s.TimeoutS > 0 && s.Leased })
	if err != nil {
		return err
	}
	report("GUARD identity=%q grade=%s timeout=%v reset=%v", st.Identity, st.Grade, st.TimeoutS, st.WatchdogReset)
	if st.WatchdogReset {
		return nil // the second boot only reports the reset
	}
	_, scenario, _ := strings.Cut(strings.TrimSpace(string(line)), "scenario=")
	if err := startGuest(ctx, client, scenario); err != nil {
		return err
	}
	switch scenario {
	case "kill":
		return killGuard(g)
	case "kvm":
		return freezeAndFence(ctx, client, &renewing)
	case "late-writes":
		report("SILENCE")
		renewing.Store(false)
		return reportAlive()
	}
	return errors.New("no scenario in the kernel's command line")
}

// runTests runs the test binary /tests with the kernel arguments that follow "--".
func runTests(ctx context.Context) error {
	if err := errors.Join(mounts(), guest.LoadModules(guest.ModuleDir), guesttest.MountHost()); err != nil {
		return err
	}
	if err := netlink.LinkSetUp(&netlink.Device{Name: "lo"}); err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, "/tests", os.Args[1:]...)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stdout
	return cmd.Run()
}

func mounts() error {
	if err := guest.MountAll(); err != nil {
		return err
	}
	for _, m := range [][2]string{{"tmpfs", "/run"}, {"cgroup2", "/sys/fs/cgroup"}} {
		if err := os.MkdirAll(m[1], 0o755); err != nil {
			return err
		}
		if err := unix.Mount(m[0], m[1], m[0], 0, ""); err != nil {
			return fmt.Errorf("mount %s: %w", m[1], err)
		}
	}
	return nil
}

// startGuard starts the production guard as an installation does.
func startGuard(ctx context.Context) (*os.Process, *guard.Client, error) {
	if err := os.MkdirAll(filepath.Dir(guard.DefaultSocket), 0o755); err != nil {
		return nil, nil, err
	}
	cmd := exec.CommandContext(ctx, "/sauh", "guard")
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return nil, nil, err
	}
	for range 100 {
		if c, err := guard.Dial(ctx, guard.DefaultSocket); err == nil {
			if _, err := c.Status(ctx); err == nil {
				return cmd.Process, c, nil
			}
		}
		<-time.After(100 * time.Millisecond)
	}
	return nil, nil, errors.New("the guard does not answer")
}

func await(ctx context.Context, c *guard.Client, ok func(guard.Status) bool) (guard.Status, error) {
	var st guard.Status
	var err error
	for range 300 {
		if st, err = c.Status(ctx); err == nil && ok(st) {
			return st, nil
		}
		<-time.After(100 * time.Millisecond)
	}
	return st, fmt.Errorf("the guard did not reach the expected state: %+v, %w", st, err)
}

// startGuest starts the counter in a cgroup that is registered with the guard.
func startGuest(ctx context.Context, c *guard.Client, scenario string) error {
	role, onDeadline := "count", lease.FreezeGroup
	switch scenario {
	case "kvm":
		role = "count-kvm"
	case "late-writes":
		onDeadline = lease.ResetMachine
	}
	if err := c.Protect(ctx, lease.Group{Name: "100", Epoch: epoch, OnDeadline: onDeadline}); err != nil {
		return err
	}
	group, err := os.Open(string(guestGroup()))
	if err != nil {
		return err
	}
	defer func() { _ = group.Close() }()
	cmd := exec.CommandContext(ctx, "/init", role)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(group.Fd()), Setsid: true}
	if err := cmd.Start(); err != nil {
		return err
	}
	for range 100 {
		if counted() > 10 {
			report("GUEST runs")
			return nil
		}
		<-time.After(50 * time.Millisecond)
	}
	return errors.New("the guest does not count")
}

// killGuard kills the guard and reports for how long the VM keeps running.
func killGuard(g *os.Process) error {
	report("KILL")
	if err := g.Kill(); err != nil {
		return err
	}
	return reportAlive()
}

// reportAlive prints a line every 50 ms until the VM is reset.
func reportAlive() error {
	for range 600 {
		report("ALIVE guest=%d", counted())
		<-time.After(50 * time.Millisecond)
	}
	return errors.New("the machine was not reset within 30 s")
}

// freezeAndThaw lets the lease expire and renews it much later. The guest must stay frozen and then resume, and the VM
// must not be reset.
func freezeAndThaw(ctx context.Context, c *guard.Client, renewing *atomic.Bool) error {
	report("SILENCE")
	renewing.Store(false)
	if _, err := await(ctx, c, func(s guard.Status) bool {
		return len(s.Groups) == 1 && s.Groups[0].State == lease.Frozen
	}); err != nil {
		return err
	}
	before := counted()
	report("FROZEN at %d", before)
	if err := reportGroup(); err != nil {
		return err
	}
	<-time.After(freezeTime)
	after := counted()
	report("RESTED from %d to %d", before, after)
	renewing.Store(true)
	for range 100 {
		if counted() > after+10 {
			report("THAWED at %d", counted())
			return nil
		}
		<-time.After(100 * time.Millisecond)
	}
	return errors.New("the guest was not thawed")
}
