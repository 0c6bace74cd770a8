// Package guesttest prepares a virtual machine in which tests run as process 1, using the programs of the host.
package guesttest

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
)

// MountHost mounts the host's /usr, which QEMU exports over 9p with the tag "usr", and a tmpfs on /tmp. It requires the
// 9p modules.
func MountHost() error {
	err := sys.MountAll([]sys.Mount{
		{
			Source: "usr", Target: "/usr", Type: "9p", Flags: unix.MS_RDONLY,
			Data: "trans=virtio,version=9p2000.L,msize=512000,cache=loose",
		},
		{Source: "tmpfs", Target: "/tmp", Type: "tmpfs"},
	})
	return errors.Join(err, os.Symlink("usr/bin", "/bin"), os.Symlink("usr/sbin", "/sbin"),
		os.Symlink("usr/lib", "/lib"), os.Symlink("usr/lib64", "/lib64"),
		os.MkdirAll("/etc", 0o755), os.Setenv("PATH", "/usr/sbin:/usr/bin"),
		os.WriteFile("/etc/passwd", []byte("root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n"), 0o644))
}
