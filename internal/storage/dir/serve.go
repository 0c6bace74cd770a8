package dir

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nbd"
)

// served is an image that qemu-nbd has open for this process alone. qemu-nbd ends with the connection, so also if this process is killed.
type served struct {
	*nbd.Conn
	end func() error
}

// serve opens an image for writing, whatever its format.
func (d *Driver) serve(ctx context.Context, path string, f storage.Format) (*served, error) {
	socket, conn, err := nbd.Pair(ctx)
	if err != nil {
		return nil, d.translate("open image", err)
	}
	defer socket.Close()
	// qemu-nbd takes a socket that it is handed if LISTEN_PID is its own id, as systemd does it.
	cmd := exec.CommandContext(ctx, "sh", "-c", `LISTEN_PID=$$ exec "$0" "$@"`, "qemu-nbd", "--format="+string(f), "--cache=writeback", "--discard=unmap", "--", path)
	cmd.Env = append(cmd.Environ(), "LISTEN_FDS=1", "LC_ALL=C")
	cmd.Dir = "/"
	cmd.ExtraFiles = []*os.File{socket}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // see storage.Run
	cmd.WaitDelay = time.Second
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	if err := cmd.Start(); err != nil {
		conn.Close()
		return nil, d.translate("run qemu-nbd", err)
	}
	socket.Close() // or nobody notices that qemu-nbd has ended
	said := func(err error) error {
		if err != nil && stderr.Len() > 0 {
			err = fmt.Errorf("%w: %s", err, strings.TrimSpace(stderr.String()))
		}
		return err
	}
	c, err := nbd.Open(ctx, conn, "")
	if err != nil {
		err = errors.Join(err, cmd.Wait())
		return nil, d.translate("open "+filepath.Base(path), said(err))
	}
	return &served{c, func() error { return said(cmd.Wait()) }}, nil
}

// Close returns when what was written is on the disk and nobody has the image open.
func (s *served) Close() error {
	err := s.Flush()
	return errors.Join(err, s.Conn.Close(), s.end())
}

// carryOut writes changes into an image that has their size.
func (d *Driver) carryOut(ctx context.Context, path string, f storage.Format, parts func(func(offset, length int64, content []byte) error) error) error {
	image, err := d.serve(ctx, path, f)
	if err != nil {
		return err
	}
	var own error // of the image, not of the stream
	err = parts(func(offset, length int64, content []byte) error {
		if content == nil {
			own = image.WriteZeroes(offset, length)
		} else {
			own = image.Write(content, offset)
		}
		return own
	})
	closed := image.Close()
	if err != nil && own == nil {
		return err
	}
	return d.written(errors.Join(own, closed))
}

// written turns what a server of images says into the storage's errors.
func (d *Driver) written(err error) error {
	var refused *nbd.Error
	if errors.As(err, &refused) && syscall.Errno(refused.Errno) == syscall.ENOSPC {
		return d.noSpace("ran out of space while writing a replica")
	}
	if err != nil {
		return model.Errorf(storage.ErrUnavailable, "storage %s: write replica: %v", d.cfg.Name, err)
	}
	return nil
}
