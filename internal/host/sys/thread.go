//go:build linux

package sys

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// OnThread runs f on a thread that ends when f returns, so f may change the thread's credentials and namespaces.
func OnThread(f func() error) error { return onThread(f) }

// UnshareMounts gives the calling thread its own mount namespace. It still receives the node's mounts and unmounts,
// but its own mounts are not visible outside. Call it only from [OnThread] or [Confinement.Prepare].
func UnshareMounts() error {
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return fmt.Errorf("create a mount namespace: %w", err)
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return fmt.Errorf("stop mount propagation: %w", err)
	}
	return nil
}
