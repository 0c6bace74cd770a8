//go:build vm

package nfs

import (
	"errors"
	"fmt"
	"os"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/lab/guest"
)

func TestMain(m *testing.M) {
	if os.Getpid() != 1 {
		fmt.Fprintln(os.Stderr, "this is the init of a virtual machine of test/vm and does nothing here")
		os.Exit(1)
	}
	code := 1
	if err := boot(); err != nil {
		fmt.Println("boot:", err)
	} else {
		code = m.Run()
	}
	fmt.Println("VM ended", code)
	guest.PowerOff()
}

// boot sets up the VM with the host's programs, a network and an NFS server.
func boot() error {
	if err := guest.MountAll(); err != nil {
		return err
	}
	if err := guest.LoadModules(guest.ModuleDir); err != nil {
		return err
	}
	err := sys.MountAll([]sys.Mount{
		{
			Source: "usr", Target: "/usr", Type: "9p", Flags: unix.MS_RDONLY,
			Data: "trans=virtio,version=9p2000.L,msize=512000,cache=loose",
		},
		{Source: "tmpfs", Target: "/tmp", Type: "tmpfs"},
		{Source: "cgroup2", Target: "/sys/fs/cgroup", Type: "cgroup2"},
		{Source: "tmpfs", Target: exported, Type: "tmpfs", Data: "size=400m"},
		{Source: "tmpfs", Target: exported + "/small", Type: "tmpfs", Data: "size=16m"},
		{Source: "tmpfs", Target: exported + "/squashed", Type: "tmpfs", Data: "size=1m"},
		{Source: "nfsd", Target: "/proc/fs/nfsd", Type: "nfsd"},
	})
	err = errors.Join(err, os.Symlink("usr/bin", "/bin"), os.Symlink("usr/lib", "/lib"),
		os.Symlink("usr/lib64", "/lib64"), os.Setenv("PATH", "/usr/bin"),
		os.Mkdir("/etc", 0o755), os.WriteFile("/etc/hosts", []byte("127.0.0.1 localhost\n"), 0o644))
	if err != nil {
		return err
	}
	lo, err := netlink.LinkByName("lo")
	if err == nil {
		err = netlink.LinkSetUp(lo)
	}
	if err != nil {
		return fmt.Errorf("network: %w", err)
	}
	return startServer()
}
