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

// systemDir is the sysfs directory of CPUs and memory.
const systemDir = "/sys/devices/system"

// onlineHotpluggedMemory makes the kernel bring hotplugged memory online as movable, so that it can be unplugged again.
func onlineHotpluggedMemory(dir string) error {
	err := os.WriteFile(filepath.Join(dir, "memory", "auto_online_blocks"), []byte("online_movable"), 0)
	if errors.Is(err, os.ErrNotExist) {
		return nil // the kernel has no memory hotplug
	}
	return err
}

// onlineHotpluggedCPUs brings hotplugged CPUs online until ctx is done. It waits for uevents, so that an idle guest
// does no work.
func onlineHotpluggedCPUs(ctx context.Context, dir string) error {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK,
		unix.NETLINK_KOBJECT_UEVENT)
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
		if err != nil && !errors.Is(err, unix.ENOBUFS) { // dropped events are ignored
			return fmt.Errorf("bring hotplugged CPU online: %w", err)
		}
	}
}

// onlineCPUs brings all present CPUs online.
func onlineCPUs(dir string) error {
	files, err := filepath.Glob(filepath.Join(dir, "cpu", "cpu[0-9]*", "online"))
	if err != nil {
		return err
	}
	for _, f := range files {
		text, err := os.ReadFile(f)
		if err != nil || strings.TrimSpace(string(text)) != "0" {
			continue // it was just removed, or is already online
		}
		if err := os.WriteFile(f, []byte("1"), 0); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	return nil
}

// countCPUs returns the number of online CPUs from a list such as "0-2,5", or 0 if it is unknown.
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
