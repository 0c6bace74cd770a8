package lvm

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"strings"
	"syscall"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// lvm runs a command that changes something. It is not killed when ctx ends, which could leave devices suspended.
func (d *Driver) lvm(ctx context.Context, args ...string) error {
	if ctx.Err() != nil {
		return d.storageError(ctx.Err())
	}
	ctx, cancel := storage.WithStallTimeout(context.WithoutCancel(ctx), storage.StallTimeout)
	defer cancel()
	if args[0] == "lvremove" { // its time grows with the volume
		defer storage.WatchHealth(ctx, func(ctx context.Context) error { return Probe(ctx, d.Place()) })()
	}
	return d.storageError(storage.Run(ctx, nil, nil, args...))
}

func (d *Driver) fullName(name string) string { return d.cfg.Group + "/" + name }

// checkDeviceMapper returns an error if the kernel lacks device-mapper. Much of LVM works without it, and fails too
// late.
func (d *Driver) checkDeviceMapper(ctx context.Context) error {
	devices, err := os.ReadFile("/proc/devices")
	if err == nil && bytes.Contains(devices, []byte(" device-mapper\n")) {
		return nil
	}
	return d.storageError(storage.Run(ctx, nil, nil, "dmsetup", "version")) // loads it
}

// reason returns an LVM command's error message without the preceding warnings.
func reason(e *storage.ToolError) string {
	for line := range strings.Lines(e.Stderr) {
		if line = strings.TrimSpace(line); !strings.HasPrefix(line, "WARNING") &&
			!strings.HasPrefix(line, "File descriptor") {
			return line
		}
	}
	return e.Reason()
}

// storageError converts a command or device error to a storage error; nil stays nil.
func (d *Driver) storageError(err error) error {
	var tool *storage.ToolError
	switch {
	case err == nil, errors.Is(err, storage.ErrInUse), errors.Is(err, storage.ErrUnavailable),
		errors.Is(err, storage.ErrNotFound),
		// already translated
		errors.Is(err, storage.ErrExists), errors.Is(err, storage.ErrNoSpace), errors.Is(err, model.ErrInvalid):
		return err
	case errors.Is(err, exec.ErrNotFound):
		return storage.Unreachablef(
			"storage %s is not available: %v: install lvm2, thin-provisioning-tools and qemu-utils on this node",
			d.cfg.Name, err,
		)
	case errors.As(err, &tool):
		return d.toolFailed(tool)
	case storage.IsUnreachable(err), errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return storage.Unreachablef("storage %s is not responding: %v", d.cfg.Name, err)
	case errors.Is(err, fs.ErrNotExist):
		return model.Errorf(storage.ErrNotFound, "storage %s: %v", d.cfg.Name, err)
	case errors.Is(err, syscall.ENOSPC):
		return d.noSpace(err.Error())
	}
	return model.Errorf(storage.ErrUnavailable, "storage %s: %v", d.cfg.Name, err)
}

func (d *Driver) toolFailed(e *storage.ToolError) error {
	switch {
	case e.StderrContains("device-mapper is available in the kernel", "Is device-mapper driver missing"):
		return storage.Unreachablef("storage %s is not available: this node's kernel has no device-mapper support: "+
			"run `modprobe dm_mod`, or boot a kernel that supports it, such as Debian's linux-image-amd64", d.cfg.Name)
	case e.StderrContains("Required device-mapper target"):
		return storage.Unreachablef("storage %s is not available: this node's kernel lacks a required device-mapper "+
			"target: run `modprobe dm_thin_pool` (%s)", d.cfg.Name, reason(e))
	case e.StderrContains("Cannot process volume group", "Volume group \""+d.cfg.Group+"\" not found"):
		return storage.Unreachablef("storage %s is not available: this node has no volume group %s: check `vgs`, "+
			"or correct `vgname` in storage.cfg", d.cfg.Name, d.cfg.Group)
	case e.StderrContains("insufficient free space", "Insufficient suitable", "No space left on device",
		"Insufficient free space"):
		return d.noSpace(reason(e))
	case e.StderrContains("already exists in volume group"):
		return model.Errorf(storage.ErrExists, "storage %s: %s", d.cfg.Name, reason(e))
	case e.StderrContains("Failed to find logical volume"):
		return model.Errorf(storage.ErrNotFound, "storage %s: %s", d.cfg.Name, reason(e))
	case e.Locked(), e.StderrContains(" in use", "is used by another device"):
		return model.Errorf(storage.ErrInUse,
			"storage %s: the volume is in use by another process or guest: stop it first (%s)", d.cfg.Name, reason(e))
	case e.StderrContains("are reserved", "is reserved", "\" is invalid"):
		return model.Invalidf("filename", "LVM rejected the name: %s", reason(e))
	}
	return model.Errorf(storage.ErrUnavailable, "storage %s: %s: %s", d.cfg.Name, e.Argv[0], reason(e))
}

func (d *Driver) noSpace(detail string) error {
	return model.Errorf(storage.ErrNoSpace,
		"not enough free space on storage %s: %s; delete volumes or snapshots, or use another storage",
		d.cfg.Name, detail)
}
