package rbd

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/rados"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

const (
	// commandTimeout bounds a command that moves no data. It is much longer than Ceph needs to recover from a dead
	// node.
	commandTimeout = 60 * time.Second
	// connectTimeout is how long rbd searches for a responsive monitor, in seconds. A monitor election takes less.
	connectTimeout = "10"
)

// reason returns the program's own last message, skipping the library log lines, which start with a date.
func reason(e *storage.ToolError) string {
	lines := strings.Split(e.Stderr, "\n")
	for i := range lines {
		if text, ok := strings.CutPrefix(lines[len(lines)-1-i], e.Argv[0]+": "); ok {
			return text
		}
	}
	return lines[len(lines)-1]
}

// The error numbers that Ceph's programs use as exit codes.
const (
	eperm     = int(syscall.EPERM)
	enoent    = int(syscall.ENOENT)
	eacces    = int(syscall.EACCES)
	ebusy     = int(syscall.EBUSY)
	eexist    = int(syscall.EEXIST)
	enospc    = int(syscall.ENOSPC)
	edquot    = int(syscall.EDQUOT)
	eshutdown = int(syscall.ESHUTDOWN)
)

func hasCode(err error, code int) bool {
	var failed *storage.ToolError
	return errors.As(err, &failed) && failed.Code == code
}

// run is storage.Run, but accepts a program that succeeds without reading stdin to its end.
func run(ctx context.Context, stdin io.Reader, stdout io.Writer, argv ...string) error {
	began := time.Now()
	err := storage.Run(ctx, stdin, stdout, argv...)
	if errors.Is(err, exec.ErrWaitDelay) && stdin != nil {
		return nil
	}
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return &sys.TimeoutError{Program: argv[0], Waited: time.Since(began)}
	}
	return interrupted(ctx, argv[0], err)
}

// interrupted returns the context's error in place of err if ctx has ended, whatever its cause.
func interrupted(ctx context.Context, program string, err error) error {
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("%s was interrupted: %w", program, ctx.Err())
	}
	return err
}

// files returns the files that a client of the cluster reads.
func (c cluster) files(ctx context.Context) ([]string, error) {
	if c.keyring != "" {
		return []string{c.conf, c.keyring}, nil
	}
	var places bytes.Buffer
	err := run(ctx, nil, &places, "ceph-conf", "--conf", c.conf, "--name", "client."+c.user,
		"--show-config-value", "keyring")
	return append(strings.Split(strings.TrimSpace(places.String()), ","), c.conf), err
}

// rbd runs an rbd command that moves no data.
func (c cluster) rbd(ctx context.Context, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	var out bytes.Buffer
	err := run(ctx, nil, &out, c.argv(args...)...)
	return out.Bytes(), err
}

func (c cluster) argv(args ...string) []string {
	return append(append([]string{"rbd"}, args...), append(c.options(), "--client_mount_timeout", connectTimeout)...)
}

func (c cluster) ceph(ctx context.Context, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	var out bytes.Buffer
	argv := append([]string{"ceph", "--format", "json", "--connect-timeout", connectTimeout}, c.options()...)
	argv = append(argv, args...)
	if result, ok := rados.Try(ctx, argv...); ok {
		return result, nil
	}
	err := run(ctx, nil, &out, argv...)
	return out.Bytes(), err
}

// query runs an rbd command and decodes its JSON output.
func (d *Driver) query(ctx context.Context, volid string, result any, args ...string) error {
	out, err := d.rbd(ctx, append(args, "--format", "json")...)
	if hasCode(err, enoent) && len(out) > 0 {
		err = nil // it listed every image except one that is being removed
	}
	if err != nil {
		return d.volumeError(volid, err)
	}
	if err := json.Unmarshal(out, result); err != nil {
		return d.unavailable("parse the output of `rbd " + args[0] + "`: " + err.Error())
	}
	return nil
}

// runRBD runs an rbd command and discards its output. The error is converted by volumeError, and still works with
// hasCode.
func (d *Driver) runRBD(ctx context.Context, volid string, args ...string) error {
	_, err := d.rbd(ctx, args...)
	return d.volumeError(volid, err)
}

// info describes an image. Errors: ErrNotFound.
func (d *Driver) info(ctx context.Context, name string) (imageInfo, error) {
	var x struct {
		Name string
		imageInfo
	}
	err := d.query(ctx, d.cfg.Name+":"+name, &x, "info", d.image(name, "").spec())
	x.Image = x.Name
	return x.imageInfo, err
}

// checkUnwatched returns ErrInUse if a client that may write has the image open. The image may belong to another
// storage.
func (d *Driver) checkUnwatched(ctx context.Context, i image) error {
	var status struct{ Watchers []struct{ Address string } }
	out, err := i.rbd(ctx, "status", i.spec(), "--format", "json")
	if err == nil {
		err = json.Unmarshal(out, &status)
	}
	if err != nil {
		return d.volumeError(d.cfg.Name+":"+i.name, err)
	}
	if len(status.Watchers) > 0 {
		return model.Errorf(storage.ErrInUse,
			"image %s is in use by a client at %s: stop the guest or the program that has it open",
			i.spec(), status.Watchers[0].Address)
	}
	return nil
}

// userError is a user-facing error that also wraps the program's error.
type userError struct {
	error
	cause error
}

func (e *userError) Unwrap() []error { return []error{e.error, e.cause} }

// volumeError converts an error to one about a volume; nil stays nil.
func (d *Driver) volumeError(volid string, err error) error {
	var converted *userError
	var failed *storage.ToolError
	if errors.As(err, &converted) || !errors.As(err, &failed) || failed.Argv[0] != "rbd" || connectFailed(failed) ||
		d.poolMissing(failed) {
		return d.storageError(err)
	}
	switch failed.Code {
	case enoent:
		return &userError{model.Errorf(storage.ErrNotFound, "volume %s does not exist", volid), err}
	case eexist:
		return &userError{model.Errorf(storage.ErrExists, "volume %s already exists", volid), err}
	case ebusy:
		return &userError{
			model.Errorf(storage.ErrInUse, "volume %s is in use: stop the guest or the program that has it open",
				volid), err,
		}
	}
	return d.storageError(err)
}

// connectFailed reports whether the program could not connect to the cluster.
func connectFailed(e *storage.ToolError) bool { return e.StderrContains("couldn't connect") }

// poolMissing reports whether an ENOENT refers to the pool or namespace rather than the image.
func (d *Driver) poolMissing(e *storage.ToolError) bool {
	return e.Code == enoent && e.StderrContains("error opening pool", "namespace '")
}

// storageError converts an error to a storage error; nil stays nil.
func (d *Driver) storageError(err error) error {
	var converted *userError
	var missing *exec.Error
	var failed *storage.ToolError
	switch {
	case err == nil, errors.As(err, &converted):
		return err
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		return &userError{storage.Unreachablef("storage %s is not responding: %v", d.cfg.Name, err), err}
	case errors.As(err, &missing):
		return model.Errorf(storage.ErrUnavailable,
			"%s is not installed on this node: install ceph-common, qemu-utils and qemu-block-extra", missing.Name)
	case !errors.As(err, &failed):
		return err
	case unconfigured(failed):
		return storage.Unreachablef("storage %s is not available: this node has no Ceph configuration in %s: "+
			"copy it from a Ceph node, or specify the monitors with monhost",
			d.cfg.Name, d.cfg.Conf)
	case d.poolMissing(failed):
		return d.noPool()
	case failed.Code == eacces || failed.StderrContains("keyring"):
		return storage.Unreachablef(
			"storage %s is not available: Ceph rejected this node's key for user %s: check the keyring (%s)",
			d.cfg.Name, d.cfg.User, reason(failed),
		)
	case failed.Code == eperm:
		return model.Errorf(storage.ErrUnavailable, "storage %s: Ceph user %s lacks the required capabilities: "+
			"grant `profile rbd` for the monitors and the pool with `ceph auth caps`", d.cfg.Name, d.cfg.User)
	case failed.Code == enospc, failed.Code == edquot:
		return model.Errorf(storage.ErrNoSpace, "storage %s is full: delete volumes, or add OSDs to Ceph", d.cfg.Name)
	case failed.Code == eshutdown:
		return storage.Unreachablef("storage %s is not available: this node is on Ceph's blocklist", d.cfg.Name)
	case connectFailed(failed), failed.Argv[0] == "ceph" && failed.StderrContains("timed out"):
		return storage.Unreachablef("storage %s is not available: no Ceph monitor is responding: check `ceph -s`",
			d.cfg.Name)
	}
	return d.unavailable(failed.Argv[0] + ": " + reason(failed))
}

// unconfigured reports whether the program found no configuration. Only the message shows that, because the exit code
// is that of a permission error.
func unconfigured(e *storage.ToolError) bool {
	return e.StderrContains("conf_read_file", "parsing config file")
}

func (d *Driver) noPool() error {
	place := "pool " + d.cfg.Pool
	if d.cfg.Namespace != "" {
		place += " with namespace " + d.cfg.Namespace
	}
	return storage.Unreachablef("storage %s is not available: Ceph has no %s: create it, or correct storage.cfg",
		d.cfg.Name, place)
}

func (d *Driver) unavailable(why string) error {
	return model.Errorf(storage.ErrUnavailable, "storage %s: %s", d.cfg.Name, why)
}
