package zfs

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os/exec"
	"syscall"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// runner is storage.Run, or a fake in tests.
type runner func(ctx context.Context, in io.Reader, out io.Writer, argv ...string) error

// zfs runs `zfs args…` and returns what it printed.
func (d *Driver) zfs(ctx context.Context, args ...string) (string, error) {
	if args[0] == "destroy" || args[0] == "rollback" { // their time grows with the volume
		defer storage.WatchHealth(ctx, func(ctx context.Context) error { return Probe(ctx, d.Place()) })()
	}
	var out bytes.Buffer
	err := d.command(ctx, nil, &out, args...)
	if err == nil && args[0] == "destroy" { // a deletion may consist of many of these
		storage.ResetStallTimeout(ctx)
	}
	return out.String(), d.storageError(err)
}

// storageError converts a command or file system error to a storage error; nil stays nil.
func (d *Driver) storageError(err error) error {
	var tool *storage.ToolError
	switch {
	// already translated
	case err == nil, errors.Is(err, storage.ErrInUse), errors.Is(err, storage.ErrUnavailable),
		errors.Is(err, storage.ErrNotFound), errors.Is(err, model.ErrInvalid):
		return err
	case errors.Is(err, exec.ErrNotFound):
		return model.Errorf(storage.ErrUnavailable,
			"storage %s: %v: install zfsutils-linux (or zfs-fuse) and qemu-utils on this node", d.cfg.Name, err)
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return d.noSpace(err.Error())
	case errors.As(err, &tool):
		return d.toolFailed(tool)
	case storage.IsUnreachable(err), errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return storage.Unreachablef("storage %s is not responding: %v", d.cfg.Name, err)
	}
	return model.Errorf(storage.ErrUnavailable, "storage %s: %v", d.cfg.Name, err)
}

func (d *Driver) toolFailed(e *storage.ToolError) error {
	switch {
	case e.StderrContains("zfs-fuse daemon is running"):
		return storage.Unreachablef("storage %s is not available: the zfs-fuse daemon is not running on this node: "+
			"run `systemctl start zfs-fuse`", d.cfg.Name)
	case e.StderrContains("ZFS modules", "/dev/zfs"):
		return storage.Unreachablef(
			"storage %s is not available: the ZFS kernel module is not loaded on this node: run `modprobe zfs`",
			d.cfg.Name,
		)
	case e.StderrContains("I/O is currently suspended", "Transport endpoint is not connected"):
		return storage.Unreachablef("storage %s is not responding: %s; check `zpool status`", d.cfg.Name, e.Reason())
	case e.StderrContains("out of space", "No space left on device", "quota exceeded", "greater than available space"):
		return d.noSpace(e.Reason())
	case e.Locked(), e.StderrContains("is busy", "Unknown error 512", "dependent clones", "more recent snapshots"),
		// zfs-fuse reports this for a dataset that it is still unmounting
		e.StderrContains("cannot rollback") && e.StderrContains("I/O error"):
		return model.Errorf(storage.ErrInUse,
			"storage %s: the volume is in use by another process, guest or clone: stop or delete it first (%s)",
			d.cfg.Name, e.Reason())
	case e.StderrContains("already exists"):
		return model.Errorf(storage.ErrExists, "storage %s: %s", d.cfg.Name, e.Reason())
	case e.StderrContains("does not exist", "could not find any snapshots"):
		return model.Errorf(storage.ErrNotFound, "storage %s: %s", d.cfg.Name, e.Reason())
	}
	return model.Errorf(storage.ErrUnavailable, "storage %s: %v", d.cfg.Name, e)
}

func (d *Driver) noSpace(detail string) error {
	return model.Errorf(storage.ErrNoSpace,
		"not enough free space on storage %s: %s; delete volumes or snapshots, or use another storage",
		d.cfg.Name, detail)
}
