package lxc

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/qemubug"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
	"sauh.dev/sauh/internal/vm/qmp"
)

// DaemonBinary is the program that opens the volumes' images. "The daemon" in this package always means this program.
const DaemonBinary = "qemu-storage-daemon"

// Image is a volume as [storage.Driver.Attach] returns it.
type Image struct {
	Path   string         `json:"path"`
	Format storage.Format `json:"format"`
}

// export is a mounted volume. Unless it is direct, the daemon serves it.
type export struct {
	Key      string `json:"key"`
	Image    Image  `json:"image"`
	ReadOnly bool   `json:"read_only,omitempty"`
	// ViaNBD means that the daemon exports it through NBD to the volume server (package volumeserver), and not through
	// FUSE.
	ViaNBD bool `json:"served,omitempty"`
	// Direct means that the daemon does not open the image. Sequence then identifies the loop device on it, or with
	// OnDevice the image itself.
	Direct   bool   `json:"direct,omitempty"`
	OnDevice bool   `json:"on_device,omitempty"`
	Sequence string `json:"sequence,omitempty"`
	// File is where the image appears in the mount namespace of the volume server, or else of the daemon. Its random
	// name identifies the loop device.
	File string `json:"file"`
	// Loop is the mounted block device, once there is one. A subvolume has none.
	Loop string `json:"loop,omitempty"`
	// Read and Written are the loop device's byte counters at the time of the mount. traffic subtracts them.
	Read    int64 `json:"read,omitempty"`
	Written int64 `json:"written,omitempty"`
	// Errors is the file system's error count when it was mounted; nil if that is unknown.
	Errors *int64 `json:"errors,omitempty"`
	// Redirectable means that the top block node only passes requests on; see [Process.Redirect].
	Redirectable bool `json:"redirectable,omitempty"`
	// QEMU is the version of the daemon.
	QEMU qemubug.Version `json:"qemu,omitzero"`

	// overlay keeps all writes in memory, and opens the image read-only.
	overlay bool
	// socket is connected to an NBD server whose export remoteName replaces the image. It requires overlay.
	socket     *os.File
	remoteName string
}

func newExport(dir, key string, img Image, readOnly bool) export {
	return export{Key: key, Image: img, ReadOnly: readOnly, File: filepath.Join(dir, key+"-"+rand.Text()[:10])}
}

// daemon is a qemu-storage-daemon that this process starts.
type daemon struct {
	cmd     *exec.Cmd
	dir     string // exists, and is covered by a tmpfs in the daemon's mount namespace
	exports []export
	output  *os.File
	release func() // closes the zvols held open for the daemon; idempotent
}

// newDaemon prepares the command, and records the daemon's version in exports. monitor is the daemon's end of its QMP
// socket, of which newDaemon takes ownership.
func newDaemon(
	ctx context.Context, dir string, exports []export, monitor *os.File, listens bool,
) (_ *daemon, err error) {
	cmd := exec.CommandContext(context.WithoutCancel(ctx), DaemonBinary)
	cmd.Dir, cmd.ExtraFiles = "/", []*os.File{monitor}
	var paths []string
	for _, e := range exports {
		paths = append(paths, e.Image.Path)
	}
	d := &daemon{cmd: cmd, dir: dir, exports: exports, release: sys.HoldZvols(ctx, paths...)}
	defer func() {
		if err != nil {
			d.close()
		}
	}()
	if cmd.Err != nil {
		return nil, noDaemon()
	}
	if d.output, err = memoryFile(); err != nil {
		return nil, err
	}
	cmd.Stdout, cmd.Stderr = d.output, d.output
	inherit := func(f *os.File) (string, error) {
		cmd.ExtraFiles = append(cmd.ExtraFiles, f)
		return inherited(len(cmd.ExtraFiles) - 1), nil
	}
	version, err := qemu.RequireSupported(ctx, DaemonBinary)
	if err != nil {
		return nil, err
	}
	for i := range exports {
		e := &exports[i]
		if e.QEMU = version; e.Direct {
			continue
		}
		if err := e.checkSoleWriter(ctx); err != nil {
			return nil, err
		}
		nodes, err := e.blockdevs(ctx, inherit)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", e.Key, err)
		}
		for _, n := range nodes {
			cmd.Args = append(cmd.Args, "--blockdev", n)
		}
		if e.ViaNBD {
			continue
		}
		text, err := json.Marshal(map[string]any{
			"type": "fuse", "id": e.Key, "node-name": nodeName(e.Key), "mountpoint": e.File,
			"writable": !e.ReadOnly, "allow-other": "off",
		})
		if err != nil {
			return nil, err
		}
		cmd.Args = append(cmd.Args, "--export", string(text))
	}
	// The daemon handles its options in order, so the exports exist when the monitor answers.
	chardev := "socket,id=qmp,fd=3"
	if listens {
		// Without waiting, QEMU 10.0 accepts an early client while it hands the socket to the monitor's thread, and
		// then greets it twice or never.
		chardev += ",server=on,wait=on"
	}
	cmd.Args = append(cmd.Args, "--chardev", chardev, "--monitor", "chardev=qmp")
	return d, nil
}

// inherited is the name under which a program opens element i of its ExtraFiles.
func inherited(i int) string { return "/proc/self/fd/" + strconv.Itoa(3+i) }

// prepareThread sets up the thread that starts the daemon.
func (d *daemon) prepareThread() error { return prepareThread(d.dir, d.exports) }

// prepareThread gives the calling thread a mount namespace in which dir has only the files of exports.
func prepareThread(dir string, exports []export) error {
	if err := sys.UnshareMounts(); err != nil {
		return err
	}
	if err := unix.Mount("exports", dir, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=700"); err != nil {
		return fmt.Errorf("mount a tmpfs on %s: %w", dir, err)
	}
	for _, e := range exports {
		if err := os.WriteFile(e.File, nil, 0o600); err != nil {
			return err
		}
	}
	// Memory reclaim waits for the daemon, so the daemon must not wait for reclaim. It needs CAP_SYS_RESOURCE, which a
	// node inside a container may lack.
	_ = unix.Prctl(unix.PR_SET_IO_FLUSHER, 1, 0, 0, 0)
	return nil
}

// closeInherited closes this process's copies of the daemon's files, so that the daemon's exit closes the QMP
// connection.
func (d *daemon) closeInherited() {
	sys.CloseAll(d.cmd.ExtraFiles)
	d.cmd.ExtraFiles = nil
}

func (d *daemon) close() {
	d.release()
	d.closeInherited()
	if d.output != nil {
		d.output.Close()
	}
}

// startWithDeathSignal starts the daemon so that it is killed when this process dies. The channel is closed when it has
// exited.
func (d *daemon) startWithDeathSignal() (<-chan struct{}, error) {
	defer d.closeInherited()
	started, exited := make(chan error, 1), make(chan struct{})
	d.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	go func() {
		defer close(exited)
		_ = sys.OnThread(func() error { // the signal is sent when this thread ends
			err := d.prepareThread()
			if err == nil {
				err = d.cmd.Start()
			}
			if started <- err; err != nil {
				return err
			}
			return d.cmd.Wait()
		})
	}()
	return exited, <-started
}

var openFailed = regexp.MustCompile(`Could not open '([^']+)': (.+)`)

// explain says why the daemon did not start.
func (d *daemon) explain(ctx context.Context, cause error) error {
	if ctx.Err() != nil {
		return storage.Unreachablef("timed out opening the container's volumes: the storage is not responding (%v)",
			ctx.Err())
	}
	text, what := readOutput(d.output), "a volume"
	for _, e := range d.exports {
		if strings.Contains(text, "-"+e.Key+`"`) || len(d.exports) == 1 {
			what = e.Image.Path
		}
	}
	if strings.Contains(text, "Failed to get ") && strings.Contains(text, `" lock`) {
		return model.Errorf(storage.ErrInUse, "%s is in use by another process: stop that process first", what)
	}
	if m := openFailed.FindStringSubmatch(text); m != nil {
		kind := model.ErrUnavailable
		if storage.IsUnreachableText(m[2]) {
			return storage.Unreachablef("cannot open %s: %s", m[1], m[2])
		} else if m[2] == "No such file or directory" {
			kind = model.ErrNotFound
		}
		return model.Errorf(kind, "cannot open %s: %s", m[1], m[2])
	}
	if text = strings.TrimSpace(optionEcho.ReplaceAllString(text, "")); text == "" {
		text = cause.Error()
	}
	return model.Errorf(model.ErrUnavailable, "%s cannot serve %s: %s", DaemonBinary, what, oneLine(text))
}

var optionEcho = regexp.MustCompile(`(?m)^qemu-storage-daemon: (--[a-z]+ \{.*\}: |.*: info: .*)?`)

func oneLine(text string) string { return strings.ReplaceAll(strings.TrimSpace(text), "\n", "; ") }

func notInstalled(program, packages string) error {
	return model.Errorf(model.ErrUnavailable, "%s is not installed on this node: install %s", program, packages)
}

// maxOutput is how much of a program's output is kept.
const maxOutput = 64 << 10

// memoryFile returns a fixed-size file in memory for a program's output. Unlike a pipe, it needs no reader.
func memoryFile() (*os.File, error) {
	fd, err := unix.MemfdCreate("output", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		return nil, fmt.Errorf("create in-memory file: %w", err)
	}
	f := os.NewFile(uintptr(fd), "output")
	if err = f.Truncate(maxOutput); err == nil {
		_, err = unix.FcntlInt(f.Fd(), unix.F_ADD_SEALS, unix.F_SEAL_GROW|unix.F_SEAL_SHRINK)
	}
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("create in-memory file: %w", err)
	}
	return f, nil
}

func readOutput(f *os.File) string {
	buf := make([]byte, maxOutput)
	n, _ := f.ReadAt(buf, 0) // what cannot be read is left out of the error message
	return strings.TrimSpace(strings.TrimRight(string(buf[:n]), "\x00"))
}

// socketPair returns a connection and the file of its other end.
func socketPair() (net.Conn, *os.File, error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("create a socket pair: %w", err)
	}
	ours, childEnd := os.NewFile(uintptr(fds[0]), "qmp"), os.NewFile(uintptr(fds[1]), "qmp")
	defer ours.Close()
	conn, err := net.FileConn(ours)
	if err != nil {
		childEnd.Close()
		return nil, nil, err
	}
	return conn, childEnd, nil
}

// quit asks the daemon to flush its images and exit.
func quit(ctx context.Context, conn *qmp.Conn) error {
	if err := conn.Execute(ctx, "quit", nil, nil); !errors.Is(err, qmp.ErrClosed) {
		return err
	}
	return nil
}

func noDaemon() error { return notInstalled(DaemonBinary, "the package qemu-system-common") }

// QEMU returns the version of the container's storage daemon.
func (p *Process) QEMU() qemubug.Version {
	if all := p.exports(); len(all) > 0 {
		return all[0].QEMU
	}
	return qemubug.Version{}
}
