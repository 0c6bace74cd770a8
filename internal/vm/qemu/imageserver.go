package qemu

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/block"
	"sauh.dev/sauh/internal/vm/qmp"
)

// StorageDaemon is QEMU's program for serving images.
const StorageDaemon = "qemu-storage-daemon"

// inheritedMonitor is the character device of a daemon's monitor, on the first file that the daemon inherits.
const inheritedMonitor = "socket,id=qmp,fd=3"

// quitGrace is how long an [ImageServer] may take to flush before it is killed.
const quitGrace = 5 * time.Second

// ImageServer serves local images for writing over NBD. It is killed when this process dies.
type ImageServer struct {
	*qmp.Conn
	cmd    *exec.Cmd
	exited chan struct{}
}

// ServeImages exports each disk under the name of its [Disk.Node], on a unix socket that only root may use. Of a disk,
// it uses only the ID, the path, the format and ReadOnly. A read-only disk is left for the caller to export.
func ServeImages(ctx context.Context, disks []Disk, socket string) (_ *ImageServer, err error) {
	var paths []string
	for _, d := range disks {
		paths = append(paths, d.Path)
	}
	defer sys.HoldZvols(ctx, paths...)()
	args, err := imageServerArgs(ctx, disks)
	if err != nil {
		return nil, err
	}
	s := &ImageServer{exited: make(chan struct{})}
	s.cmd = exec.CommandContext(context.WithoutCancel(ctx), StorageDaemon,
		append(args, "--chardev", inheritedMonitor, "--monitor", "chardev=qmp")...)
	var output bytes.Buffer
	s.cmd.Dir, s.cmd.Stderr = "/", &output
	monitor, err := s.start()
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", StorageDaemon, err)
	}
	if s.Conn, err = qmp.NewConn(ctx, monitor); err == nil {
		_, err = block.Of(s).Connect(ctx, socket, 0)
	}
	for _, d := range disks {
		if err == nil && !d.ReadOnly {
			err = block.Of(s).Export(ctx, block.Export{ID: d.ID, Node: d.Node(), Writable: true})
		}
	}
	if err == nil {
		return s, nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), killTimeout)
	defer cancel()
	if s.Stop(ctx) == nil && output.Len() > 0 {
		err = errors.New(strings.TrimSpace(output.String()))
	}
	return nil, fmt.Errorf("open the images: %w", err)
}

func imageServerArgs(ctx context.Context, disks []Disk) (args []string, err error) {
	if _, err := exec.LookPath(StorageDaemon); err != nil {
		return nil, model.Errorf(model.ErrUnavailable, "%s is not installed; install the package qemu-system-common",
			StorageDaemon)
	}
	version, err := RequireSupported(ctx, StorageDaemon)
	if err != nil {
		return nil, err
	}
	for _, d := range disks {
		d = Disk{
			ID: d.ID, Path: d.Path, Format: d.Format, ReadOnly: d.ReadOnly, Direct: ProbeDirect(d.Path), QEMU: version,
		}
		d.Discard = true
		nodes, err := Blockdevs(ctx, d, func(f *os.File) (string, error) {
			return "", errors.Join(fmt.Errorf("%s is not a local image", d.Path), f.Close())
		})
		if err != nil {
			return nil, err
		}
		for _, n := range nodes {
			args = append(args, "--blockdev", n)
		}
	}
	return args, nil
}

// start returns the connection to the monitor.
func (s *ImageServer) start() (*os.File, error) {
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	ours, theirs := os.NewFile(uintptr(ends[0]), "qmp"), os.NewFile(uintptr(ends[1]), "qmp")
	defer theirs.Close()
	s.cmd.ExtraFiles = []*os.File{theirs}
	s.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	started := make(chan error, 1)
	go func() {
		defer close(s.exited)
		_ = sys.OnThread(func() error { // the signal is sent when this thread ends
			err := s.cmd.Start()
			if started <- err; err != nil {
				return err
			}
			return s.cmd.Wait()
		})
	}()
	if err := <-started; err != nil {
		ours.Close()
		return nil, err
	}
	return ours, nil
}

// Stop closes the images. If it returns nil, the process has exited and writes nothing more. It may be repeated.
func (s *ImageServer) Stop(ctx context.Context) error {
	grace, cancel := context.WithTimeout(ctx, quitGrace)
	defer cancel()
	if s.Conn != nil {
		_ = s.Execute(grace, "quit", nil, nil) // it may exit before it responds
		defer s.Close()                        //nolint:errcheck // it is of no further use
	}
	select {
	case <-s.exited:
	case <-grace.Done():
		_ = s.cmd.Process.Kill() // it may have just exited
	}
	select {
	case <-s.exited:
		return nil
	case <-ctx.Done():
		return storage.Unreachablef("%s does not exit, because its storage is not responding", StorageDaemon)
	}
}
