package pve

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/vzdump"
)

// pipe is the socket through which the agent (the per-node daemon) reaches this command's standard input or output.
// vzdump.StreamPrefix describes the protocol.
type pipe struct {
	listener *net.UnixListener
	// address is the parameter that names the pipe.
	address string
	close   func()
}

// openPipe listens in a private directory beside the agent's socket, because the agent may have its own /tmp.
func (r *pveRun) openPipe() (*pipe, error) {
	if !r.c.Local() {
		return nil, errors.New("an archive can be piped only on a node; run the command there, for example through ssh")
	}
	agent, err := filepath.Abs(cmp.Or(r.env.Getenv("SAUH_SOCKET"), r.env.Socket, client.DefaultSocket))
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp(filepath.Dir(agent), "pipe")
	if err != nil {
		return nil, fmt.Errorf("%w; run the command as root on a node whose agent is running", err)
	}
	path := filepath.Join(dir, "s")
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		return nil, errors.Join(err, os.Remove(dir))
	}
	return &pipe{listener: listener, address: vzdump.StreamPrefix + path, close: sync.OnceFunc(func() {
		_ = listener.Close()
		_ = os.RemoveAll(dir)
	})}, nil
}

// accept waits for the agent to connect, and then removes the socket, so that nothing is left behind even if a signal
// ends the command.
func (p *pipe) accept() (*net.UnixConn, error) {
	defer p.close()
	return p.listener.AcceptUnix()
}

// receive copies an archive to out, and then acknowledges it by sending its size to the agent.
func (p *pipe) receive(out io.Writer) error {
	conn, err := p.accept()
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	size, err := io.Copy(struct{ io.Writer }{out}, conn) // without splice, whose errors do not name the file
	if err == nil {
		err = syncIfFile(out)
	}
	if err != nil {
		return fmt.Errorf("the archive on standard output is incomplete: %w", err)
	}
	if _, err := fmt.Fprint(conn, size); err != nil && size > 0 { // the agent has aborted; its task has the reason
		// tar treats a stream that ends between two files as complete. This text corrupts the next header so that tar
		// fails, but is much shorter than the end of the archive that the agent has withheld.
		fmt.Fprint(out, strings.Repeat("the backup has failed\n", 64))
	}
	return nil
}

// syncIfFile calls fsync if out is a regular file, to detect the errors that a file system reports only on writeback.
func syncIfFile(out io.Writer) error {
	if f, ok := out.(*os.File); ok {
		if stat, err := f.Stat(); err == nil && stat.Mode().IsRegular() {
			return f.Sync()
		}
	}
	return nil
}

// offerStdin connects a restore whose archive is "-" to standard input. The caller calls done after the restore.
func (r *pveRun) offerStdin(p pveCommand) (done func(), err error) {
	key := "archive"
	if p.name == "restore" || pveBool(r.params.Get("restore")) == "1" {
		key = "ostemplate"
	}
	if r.params.Get(key) != "-" || !strings.HasPrefix(p.call, "POST /nodes/{node}/") {
		return func() {}, nil
	}
	if _, tty := output.Terminal(r.env.Stdin); tty {
		return nil, errors.New("standard input is a terminal; pipe an archive into the command, or pass its path")
	}
	in, err := r.openPipe()
	if err != nil {
		return nil, err
	}
	r.params.Set(key, in.address)
	go func() { // not waited for, because a read of standard input cannot be interrupted
		if conn, err := in.accept(); err == nil {
			_, _ = io.Copy(conn, r.env.Stdin) // the restore fails on an archive that ends early
			_ = conn.Close()
		}
	}()
	return in.close, nil
}
