package zfs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

const (
	// deviceTimeout is how long the device of a new zvol may take to appear on a busy node. Only an attempt that starts
	// after it is the last one, because a single attempt can spend longer waiting for the pool lock.
	deviceTimeout = 40 * time.Second
	// searchInterval is how long udev may take to create a link before the devices are searched, and between searches.
	searchInterval = time.Second
)

// awaitFinalDevice waits until OpenZFS has applied hidePartitions to a new zvol. It does that in the background, by
// replacing the device, and the path of the first device may meanwhile lead to another volume that got its minor
// number.
func (z zvols) awaitFinalDevice(ctx context.Context, name string) error {
	all, err := z.get(ctx, z.fullName(name))
	if err != nil || len(all) == 0 || all[0].keyUnavailable {
		return err
	}
	for began := time.Now(); ; time.Sleep(busyTimeout / 100) {
		last := time.Since(began) > deviceTimeout
		path, err := z.open(ctx, all[0])
		if err != nil {
			return err
		}
		if final, err := isFinalDevice(ctx, path, all[0].name); err != nil {
			return z.lockTimeout(err)
		} else if final {
			return nil
		}
		if last || ctx.Err() != nil {
			return storage.Unreachablef("storage %s is not responding: OpenZFS has not applied %s to %s; "+
				"check `zpool status`",
				z.cfg.Name, hidePartitions, all[0].name)
		}
	}
}

// isFinalDevice reports whether path is the device of a zvol and has no minor numbers for partitions. It fails only if
// the pools stay locked.
func isFinalDevice(ctx context.Context, path, name string) (bool, error) {
	f, err := sys.OpenDisk(ctx, path, os.O_RDONLY) // which keeps the device's number from being reused
	if poolsLocked(err) {
		return false, err
	} else if err != nil {
		return false, nil //nolint:nilerr // the device is being replaced
	}
	defer f.Close()
	var st unix.Stat_t
	if found, err := sys.ZvolName(f); found != name || unix.Fstat(int(f.Fd()), &st) != nil {
		return errors.Is(err, errors.ErrUnsupported), nil
	}
	minors, err := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/range", unix.Major(st.Rdev), unix.Minor(st.Rdev)))
	return err == nil && strings.TrimSpace(string(minors)) == "1", nil
}

// open returns the device of a zvol. udev's link to it may be late, stale or missing (see DESIGN.md), so the devices
// are also searched directly.
func (z zvols) open(ctx context.Context, x dataset) (string, error) {
	if err := z.checkKey(x); err != nil {
		return "", err
	}
	link := filepath.Join(z.devices, x.name)
	began := time.Now()
	for searched := began; ; time.Sleep(busyTimeout / 100) {
		last := time.Since(began) > deviceTimeout
		err := checkLink(ctx, link, x.name)
		if err == nil {
			return link, nil
		}
		if !poolsLocked(err) && (last || time.Since(searched) > searchInterval) {
			device, searchErr := searchDevices(ctx, x.name)
			if device != "" {
				return device, nil
			}
			if searchErr != nil {
				err = searchErr
			}
			searched = time.Now()
		}
		if poolsLocked(err) {
			return "", z.lockTimeout(err)
		}
		if last || ctx.Err() != nil {
			return "", model.Errorf(storage.ErrUnavailable, "volume %s:%s has no device node: %v; check that "+
				"`zfs get volmode %s` does not report none", z.cfg.Name, z.nameOf(x), err, x.name)
		}
	}
}

// checkKey rejects an encrypted volume whose key is not loaded.
func (d *Driver) checkKey(x dataset) error {
	if !x.keyUnavailable {
		return nil
	}
	return model.Errorf(storage.ErrUnavailable,
		"volume %s:%s is encrypted and its key is not loaded: run `zfs load-key %s`", d.cfg.Name, d.nameOf(x), x.name)
}

// poolsLocked reports whether [sys.OpenDisk] gave up waiting for the global pool lock.
func poolsLocked(err error) bool { return errors.Is(err, syscall.ETIMEDOUT) }

func (z zvols) lockTimeout(err error) error {
	return storage.Unreachablef("storage %s is not responding: %v; retry when running `zpool` and `zfs` commands "+
		"have finished",
		z.cfg.Name, err)
}

// searchDevices asks every zvol device for its name and returns the matching one, or "". It also has udev process that
// device again, so that the next caller finds the link. Devices that refuse to open are retried after the others; the
// search fails once none of them has opened for deviceTimeout.
func searchDevices(ctx context.Context, name string) (device string, err error) {
	noRetryCtx, cancel := context.WithCancel(ctx)
	cancel()                                      // sys.OpenDisk then does not retry
	pending, _ := filepath.Glob("/sys/block/zd*") // the pattern is valid
	for progress, refusals := time.Now(), 0; len(pending) > 0; pending = pending[1:] {
		entry := pending[0]
		device := filepath.Join("/dev", filepath.Base(entry))
		found, err := zvolAt(noRetryCtx, device)
		switch {
		case poolsLocked(err):
			refusals++
			if ctx.Err() != nil || refusals >= len(pending) && time.Since(progress) > deviceTimeout {
				return "", err
			}
			pending = append(pending, entry)
			time.Sleep(busyTimeout / 100) // with a short zvol_open_timeout_ms, a refusal is immediate
		case err == nil && found == name:
			_ = os.WriteFile(filepath.Join(entry, "uevent"), []byte("change"), 0) // as `udevadm trigger` does
			return device, nil
		default:
			progress, refusals = time.Now(), 0
		}
	}
	return "", nil
}

// checkLink returns an error unless path leads to the named zvol. A device's number can be reused before udev has
// removed the old link.
func checkLink(ctx context.Context, path, name string) error {
	found, err := zvolAt(ctx, path)
	if err == nil && found != name {
		err = fmt.Errorf("%s still refers to %s", path, found)
	}
	if errors.Is(err, errors.ErrUnsupported) { // this version of ZFS does not report names
		return nil
	}
	return err
}

func zvolAt(ctx context.Context, path string) (name string, err error) {
	f, err := sys.OpenDisk(ctx, path, os.O_RDONLY)
	if err != nil {
		return "", err
	}
	defer f.Close()
	return sys.ZvolName(f)
}
