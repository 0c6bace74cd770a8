package nbd

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/host/sys"
)

// Image is an image that qemu-nbd serves to this process only. qemu-nbd exits when the connection closes, so it does
// not outlive this process.
type Image struct {
	*Conn
	wait func() error
}

// OpenImage opens an image file or a block device for writing. It needs no check of QEMU's version, because the only
// client sends one request at a time.
func OpenImage(ctx context.Context, path, format string) (*Image, error) {
	return runServer(ctx, path, format, "--discard=unmap")
}

// ReadImage opens an image for reading, and for asking about its [Allocation].
func ReadImage(ctx context.Context, path, format string) (*Image, error) {
	return runServer(ctx, path, format, "--read-only")
}

// ReadUnlocked is ReadImage without QEMU's image lock, so other processes can still open the image for writing.
func ReadUnlocked(ctx context.Context, path, format string) (*Image, error) {
	if strings.HasPrefix(path, "/") { // QEMU locks only files and devices
		options, err := json.Marshal(map[string]any{"file": map[string]string{"filename": path, "locking": "off"}})
		if err != nil {
			return nil, err
		}
		path = "json:" + string(options)
	}
	return ReadImage(ctx, path, format)
}

func runServer(ctx context.Context, path, format, mode string) (*Image, error) {
	var i Image
	var err error
	i.wait, err = startServer(ctx, path, format, mode, func(conn *net.UnixConn) (err error) {
		i.Conn, err = Open(ctx, conn, "", Allocation)
		return err
	})
	if err != nil {
		return nil, err
	}
	return &i, nil
}

// startServer starts qemu-nbd and calls open, which must close the connection if it fails. wait waits for its exit.
func startServer(
	ctx context.Context, path, format, mode string, open func(*net.UnixConn) error,
) (wait func() error, err error) {
	defer sys.HoldZvols(ctx, path)()
	socket, conns, err := Listen(ctx, "", 1)
	if err != nil {
		return nil, err
	}
	defer socket.Close()
	// qemu-nbd accepts an inherited socket if LISTEN_PID is its own PID (systemd socket activation).
	cmd := exec.CommandContext(ctx, "sh", "-c", `LISTEN_PID=$$ exec "$0" "$@"`,
		"qemu-nbd", "--format="+format, "--cache=writeback", mode, "--", path)
	cmd.Env = append(cmd.Environ(), "LISTEN_FDS=1", "LC_ALL=C")
	cmd.Dir = "/"
	cmd.ExtraFiles = []*os.File{socket}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // see storage.Run
	cmd.WaitDelay = time.Second
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	if err := cmd.Start(); err != nil {
		_ = conns[0].Close()
		return nil, fmt.Errorf("run qemu-nbd: %w", err)
	}
	socket.Close() // otherwise the exit of qemu-nbd goes unnoticed
	explain := func(err error) error {
		if err != nil && stderr.Len() > 0 {
			err = fmt.Errorf("%w: %s", err, strings.TrimSpace(stderr.String()))
		}
		return err
	}
	if err := open(conns[0]); err != nil {
		return nil, explain(errors.Join(err, cmd.Wait()))
	}
	return func() error { return explain(cmd.Wait()) }, nil
}

// Apply writes a part of a stream of changes. A nil content is zeroes.
func (i *Image) Apply(offset, length int64, content []byte) error {
	if content == nil {
		return i.WriteZeroes(offset, length)
	}
	return i.Write(content, offset)
}

// Close returns when all writes are durable and the image is closed.
func (i *Image) Close() error {
	err := i.Flush()
	return errors.Join(err, i.Conn.Close(), i.wait())
}
