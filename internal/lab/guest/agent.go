package guest

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/vm/qga"
)

const (
	// agentPort is the name of the guest agent's virtio serial port.
	agentPort = "org.qemu.guest_agent.0"
	// portsDir lists the virtio serial ports. Without udev, it is the only source of their names.
	portsDir = "/sys/class/virtio-ports"
	// agentIdle is the polling interval while no host is connected to the port, when reads return immediately. It is
	// also the delay before a fatal fault, which lets the response be sent first.
	agentIdle = 100 * time.Millisecond
)

// findAgentPort returns the device of the guest agent's port, "" if the machine has none.
func findAgentPort(dir string) (string, error) {
	names, err := filepath.Glob(filepath.Join(dir, "*", "name"))
	if err != nil {
		return "", fmt.Errorf("list virtio ports: %w", err)
	}
	for _, name := range names {
		text, err := os.ReadFile(name)
		if err != nil {
			return "", fmt.Errorf("read the name of a virtio port: %w", err)
		}
		if strings.TrimSpace(string(text)) == agentPort {
			return filepath.Join("/dev", filepath.Base(filepath.Dir(name))), nil
		}
	}
	return "", nil
}

// serveAgent serves the guest agent protocol on its port, if there is one, until ctx is done.
func (g *Guest) serveAgent(ctx context.Context, powerOff func()) error {
	// The driver discovers ports asynchronously. Bound the wait, because the machine may have none.
	device := ""
	for range 20 {
		var err error
		if device, err = findAgentPort(portsDir); err != nil {
			return err
		}
		if device != "" || !wait.Sleep(ctx, agentIdle) {
			break
		}
	}
	if device == "" {
		return nil
	}
	f, err := os.OpenFile(device, os.O_RDWR|unix.O_NONBLOCK, 0)
	if err != nil {
		return fmt.Errorf("open guest agent port: %w", err)
	}
	defer f.Close()
	defer context.AfterFunc(ctx, func() { _ = f.SetDeadline(time.Unix(1, 0)) })()
	server, first := g.agent(powerOff), make([]byte, 64)
	for {
		// EOF means that no host is connected. Polling must not allocate: constantly dirtied memory would change how
		// the guest migrates.
		n, err := f.Read(first)
		if err == nil {
			err = server.Serve(agentConn{g, io.MultiReader(bytes.NewReader(first[:n]), f), f})
		}
		if err != nil && !errors.Is(err, io.EOF) && ctx.Err() == nil {
			return fmt.Errorf("guest agent: %w", err)
		}
		if !wait.Sleep(ctx, agentIdle) {
			return nil
		}
	}
}

// agent returns this guest's implementation of the QEMU guest agent.
func (g *Guest) agent(powerOff func()) *qga.Server {
	return &qga.Server{Version: "sauh-guest", Handlers: map[string]qga.Handler{
		"guest-shutdown": func(json.RawMessage) (any, error) {
			powerOff()
			return nil, qga.ErrNoResponse
		},
		// There is no file system to freeze, because the guest writes only to the raw disk.
		"guest-fsfreeze-status": func(json.RawMessage) (any, error) { return qga.Thawed, nil },
		"guest-fstrim": func(json.RawMessage) (any, error) {
			return map[string]any{"paths": []any{}}, trimUnused()
		},
		"guest-get-host-name": func(json.RawMessage) (any, error) {
			return map[string]string{"host-name": g.config.Hostname}, nil
		},
	}}
}

// trimUnused discards all of each VirtIO disk whose serial number is "unused".
func trimUnused() error {
	serials, err := filepath.Glob("/sys/block/vd*/serial")
	for _, name := range serials {
		if serial, _ := os.ReadFile(name); string(serial) == "unused" {
			err = errors.Join(err, discardAll("/dev/"+filepath.Base(filepath.Dir(name))))
		}
	}
	return err
}

func discardAll(device string) (err error) {
	f, err := os.OpenFile(device, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	var span [2]int64
	if span[1], err = f.Seek(0, io.SeekEnd); err != nil {
		return err
	}
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), unix.BLKDISCARD,
		uintptr(unsafe.Pointer(&span))); errno != 0 {
		return os.NewSyscallError("discard", errno)
	}
	return nil
}

// agentConn drops responses while the agent is set to be unresponsive.
type agentConn struct {
	g *Guest
	io.Reader
	w io.Writer
}

func (v agentConn) Write(b []byte) (int, error) {
	if v.g.agentMuted.Load() {
		return len(b), nil
	}
	return v.w.Write(b)
}

// setAgent makes the guest agent unresponsive (/agent?silent=1) or responsive again.
func (g *Guest) setAgent(w http.ResponseWriter, r *http.Request) {
	silent, err := intParam(r.URL.Query(), "silent", 0, 0, 1)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	g.agentMuted.Store(silent == 1)
	g.stats(w, r)
}

// Faults are the fatal faults that only an init process can inject.
type Faults struct {
	Panic func() error // the kernel panics
	Hang  func() error // the guest halts
}

// kernelFaults returns the faults of a real guest.
func kernelFaults() Faults {
	return Faults{
		Panic: func() error { return os.WriteFile("/proc/sysrq-trigger", []byte("c"), 0) },
		// The CPUs halt, but the machine stays powered on.
		Hang: func() error { return unix.Reboot(unix.LINUX_REBOOT_CMD_HALT) },
	}
}

// fault returns a handler that responds and then injects the fault f.
func (g *Guest) fault(f func() error) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		if f == nil {
			http.Error(w, "this operation requires sauh-guest to run as init", http.StatusNotImplemented)
			return
		}
		fmt.Fprintln(w, "now")
		time.AfterFunc(agentIdle, func() {
			if err := f(); err != nil && !errors.Is(err, os.ErrClosed) {
				fmt.Fprintf(os.Stderr, "sauh-guest: %v\n", err)
			}
		})
	}
}
