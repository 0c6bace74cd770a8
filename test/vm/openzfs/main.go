// Command openzfs is PID 1 of a VM with OpenZFS. It loads the modules, starts udev, creates the pool tank, and runs the
// test binary /tests.
//
// It does nothing outside a VM; test/vm builds and boots it. It needs the output of scripts/openzfs.sh.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/lab/guest"
	"sauh.dev/sauh/internal/lab/guest/guesttest"
)

// buildDir is where the VM mounts the output of scripts/openzfs.sh.
const buildDir = "/openzfs"

func main() {
	if os.Getpid() != 1 {
		fmt.Fprintln(os.Stderr, "this is the init of a virtual machine of test/vm and does nothing here")
		os.Exit(1)
	}
	code := 0
	if err := run(context.Background()); err != nil {
		fmt.Println(err)
		code = 1
	}
	fmt.Println("VM ended", code)
	guest.PowerOff()
}

func run(ctx context.Context) error {
	if err := boot(); err != nil {
		return fmt.Errorf("boot: %w", err)
	}
	if err := startUdev(ctx); err != nil {
		return fmt.Errorf("start udev: %w", err)
	}
	if err := createPool(ctx); err != nil {
		return fmt.Errorf("create a pool: %w", err)
	}
	if err := os.Setenv("SAUH_ZFS_MACHINE", "1"); err != nil { // the tests of storage/zfs check it
		return err
	}
	return command(ctx, "/tests", os.Args[1:]...)
}

func command(ctx context.Context, name string, args ...string) error {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stdout
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

func boot() error {
	if err := errors.Join(guest.MountAll(), guest.LoadModules(guest.ModuleDir), guesttest.MountHost()); err != nil {
		return err
	}
	err := sys.MountAll([]sys.Mount{
		{
			Source: "openzfs", Target: buildDir, Type: "9p",
			Data: "trans=virtio,version=9p2000.L,msize=512000,cache=loose",
		},
		{Source: "tmpfs", Target: "/run", Type: "tmpfs"},
		{Source: "cgroup2", Target: "/sys/fs/cgroup", Type: "cgroup2"},
	})
	if err != nil {
		return err
	}
	root := buildDir + "/root/usr"
	return errors.Join(
		guest.LoadModules(buildDir+"/modules"),
		os.WriteFile("/sys/module/zfs/parameters/zfs_arc_max", []byte("134217728"), 0),
		os.Symlink("/proc/self/mounts", "/etc/mtab"),
		os.Setenv("PATH", root+"/sbin:"+os.Getenv("PATH")), // ahead of the host's zfs-fuse, if any
		os.Setenv("LD_LIBRARY_PATH", root+"/lib/x86_64-linux-gnu:"+root+"/lib/x86_64-linux-gnu/systemd"),
	)
}

// startUdev starts the real udev, which links zvols in /dev/zvol and, as on a node, opens each new one.
func startUdev(ctx context.Context) error {
	const rules = "/run/udev/rules.d"
	if err := os.MkdirAll(rules, 0o755); err != nil {
		return err
	}
	for _, name := range []string{"60-block.rules", "60-persistent-storage.rules", "60-zvol.rules"} {
		text, err := os.ReadFile(filepath.Join(buildDir, "root/usr/lib/udev/rules.d", name))
		if err != nil {
			return err
		}
		text = []byte(strings.ReplaceAll(string(text), "/usr/lib/udev/zvol_id", buildDir+"/root/usr/lib/udev/zvol_id"))
		if err := os.WriteFile(filepath.Join(rules, name), text, 0o644); err != nil {
			return err
		}
	}
	udev := exec.CommandContext(ctx, buildDir+"/root/usr/bin/udevadm")
	udev.Args[0] = "systemd-udevd" // udevadm is a multi-call binary
	udev.Stdout, udev.Stderr = os.Stdout, os.Stdout
	if err := udev.Start(); err != nil {
		return err
	}
	for end := time.Now().Add(5 * time.Minute); ; time.Sleep(100 * time.Millisecond) {
		if _, err := os.Stat("/run/udev/control"); err == nil {
			return nil
		} else if time.Now().After(end) {
			return err
		}
	}
}

func createPool(ctx context.Context) error {
	const disk = "/tmp/tank"
	if err := errors.Join(os.WriteFile(disk, nil, 0o600), os.Truncate(disk, 1<<30)); err != nil {
		return err
	}
	return command(ctx, "zpool", "create", "-f", "-m", "none", "tank", disk)
}
