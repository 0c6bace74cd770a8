package guest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// systemDir is where the kernel shows processors and memory.
const systemDir = "/sys/devices/system"

// useNewMemory has the kernel use memory that is plugged in at once, and for nothing that would keep it from being plugged out.
func useNewMemory(dir string) error {
	err := os.WriteFile(filepath.Join(dir, "memory", "auto_online_blocks"), []byte("online_movable"), 0)
	if errors.Is(err, os.ErrNotExist) {
		return nil // a kernel without memory that can be plugged
	}
	return err
}

// useNewCPUs uses each processor that comes, until ctx is done. The kernel tells of it, so that a guest at rest does nothing.
func useNewCPUs(ctx context.Context, dir string) error {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_KOBJECT_UEVENT)
	if err != nil {
		return fmt.Errorf("listen for hotplugged CPUs: %w", err)
	}
	f := os.NewFile(uintptr(fd), "uevents")
	defer f.Close()
	if err := unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: 1}); err != nil {
		return fmt.Errorf("listen for hotplugged CPUs: %w", err)
	}
	defer context.AfterFunc(ctx, func() { _ = f.SetDeadline(time.Unix(1, 0)) })()
	event := make([]byte, 8<<10)
	for {
		n, err := f.Read(event)
		if ctx.Err() != nil {
			return nil
		}
		if err == nil && bytes.HasPrefix(event[:n], []byte("add@/devices/system/cpu/")) {
			err = onlineCPUs(dir)
		}
		if err != nil && !errors.Is(err, unix.ENOBUFS) { // some were lost, none of them ours
			return fmt.Errorf("bring hotplugged CPU online: %w", err)
		}
	}
}

// onlineCPUs uses all processors that are there.
func onlineCPUs(dir string) error {
	files, err := filepath.Glob(filepath.Join(dir, "cpu", "cpu[0-9]*", "online"))
	if err != nil {
		return err
	}
	for _, f := range files {
		text, err := os.ReadFile(f)
		if err != nil || strings.TrimSpace(string(text)) != "0" {
			continue // it has just gone, or is used already
		}
		if err := os.WriteFile(f, []byte("1"), 0); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	return nil
}

// countCPUs is how many processors the kernel uses, by a list such as "0-2,5"; 0 if it does not say.
func countCPUs(dir string) int {
	text, err := os.ReadFile(filepath.Join(dir, "cpu", "online"))
	if err != nil {
		return 0
	}
	n := 0
	for r := range strings.SplitSeq(strings.TrimSpace(string(text)), ",") {
		first, last, many := strings.Cut(r, "-")
		a, err := strconv.Atoi(first)
		if err != nil {
			return 0
		}
		if b, err := strconv.Atoi(last); many && err == nil {
			n += b - a
		}
		n++
	}
	return n
}
