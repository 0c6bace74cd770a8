package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"syscall"

	"sauh.dev/sauh/internal/core/model"
)

// headSize covers the configuration at the start of an archive, and the rest of its compressed block.
const headSize = 4 << 20

// Stream is the connection to a command that passes an archive from its standard input, or to its standard output.
// vzdump.StreamPrefix describes the protocol.
type Stream struct {
	Socket *os.File `json:"-"`
	// Head is the start of the archive, which has already been read from Socket.
	Head []byte
}

// DialStream connects to a command's socket. The caller closes the stream.
func DialStream(ctx context.Context, path string) (*Stream, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", path)
	if err != nil {
		return nil, model.Errorf(model.ErrInvalid, "%v; a pipe works only on the node that runs the task", err)
	}
	defer conn.Close()
	socket, err := conn.(*net.UnixConn).File()
	if err != nil {
		return nil, err
	}
	return &Stream{Socket: socket}, nil
}

// ReadHead fills Head, from which Engine.Manifest reads.
func (s *Stream) ReadHead(ctx context.Context) (err error) {
	defer context.AfterFunc(ctx, s.Close)()
	s.Head, err = io.ReadAll(io.LimitReader(s.Socket, headSize))
	if err = cmp.Or(context.Cause(ctx), err); err == nil && len(s.Head) == 0 {
		return model.Errorf(model.ErrInvalid, "standard input is empty; check the command that writes the archive")
	}
	return err
}

// Finish ends an archive of size bytes, and waits until the command confirms that it has written all of them.
func (s *Stream) Finish(ctx context.Context, size int64) error {
	defer context.AfterFunc(ctx, s.Close)()
	s.shutDown(syscall.SHUT_WR)
	const longestNumber = 20
	answer, err := io.ReadAll(io.LimitReader(s.Socket, longestNumber))
	if err == nil && string(answer) == strconv.FormatInt(size, 10) {
		return nil
	}
	return fmt.Errorf("the archive on standard output is incomplete: %w",
		cmp.Or(context.Cause(ctx), errors.New("its reader has not taken all of it")))
}

// Close ends the stream, also for the processes that have inherited it. It is idempotent, and interrupts other calls.
func (s *Stream) Close() {
	s.shutDown(syscall.SHUT_RDWR)
	s.Socket.Close()
}

func (s *Stream) shutDown(how int) {
	if raw, err := s.Socket.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { _ = syscall.Shutdown(int(fd), how) }) // either side may have closed it
	}
}
