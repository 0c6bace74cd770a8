//go:build linux

package sys_test

import (
	"bufio"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
)

// One of another process's two connections is broken while that process is idle.
func TestTheConnectionsOfAProcessToOnePeerAreBroken(t *testing.T) {
	var listeners [2]net.Listener
	var peers [2]string
	for i := range listeners {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		listeners[i] = l
		_, peers[i], _ = net.SplitHostPort(l.Addr().String())
	}
	cmd := exec.CommandContext(t.Context(), "bash",
		"-c", `exec 5<>/dev/tcp/127.0.0.1/"$0" 6<>/dev/tcp/127.0.0.1/"$1"; echo; exec sleep 60`, peers[0], peers[1])
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Skip(err)
	}
	defer func() { _, _ = cmd.Process.Kill(), cmd.Wait() }()
	var conns [2]net.Conn
	for i, l := range listeners {
		if conns[i], err = l.Accept(); err != nil {
			t.Fatal(err)
		}
		defer conns[i].Close()
	}
	if _, err := bufio.NewReader(out).ReadByte(); err != nil {
		t.Fatal(err)
	}
	p, err := sys.OpenPidFD(cmd.Process.Pid)
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	n, err := p.BreakConnections(cmd.Process.Pid, []netip.AddrPort{
		netip.MustParseAddrPort(listeners[0].Addr().String()),
	})
	if err != nil || n != 1 {
		t.Fatalf("%d connections were broken, %v", n, err)
	}
	for i, want := range []error{io.EOF, os.ErrDeadlineExceeded} {
		_ = conns[i].SetReadDeadline(time.Now().Add([]time.Duration{time.Minute, 200 * time.Millisecond}[i]))
		if _, err := conns[i].Read(make([]byte, 1)); !errors.Is(err, want) {
			t.Errorf("connection %d: %v, want %v", i, err, want)
		}
	}
}

// Data that is in flight when a process is killed must not arrive later, when its successor may write to the same
// place.
func TestUnsentDataIsDiscardedOnExit(t *testing.T) {
	for _, forget := range []bool{false, true} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		_, port, _ := net.SplitHostPort(l.Addr().String())
		cmd := exec.CommandContext(t.Context(), "bash", "-c", `exec 5<>/dev/tcp/127.0.0.1/"$0"; exec cat /dev/zero >&5`,
			port)
		if err := cmd.Start(); err != nil {
			t.Skip(err)
		}
		defer func() { _, _ = cmd.Process.Kill(), cmd.Wait() }()
		conn, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if _, err := io.CopyN(io.Discard, conn, 1<<20); err != nil { // more than that is already queued
			t.Fatal(err)
		}
		p, err := sys.OpenPidFD(cmd.Process.Pid)
		if err != nil {
			t.Fatal(err)
		}
		defer p.Close()
		if forget {
			if err := p.DiscardUnsentOnExit(cmd.Process.Pid); err != nil {
				t.Fatal(err)
			}
		}
		_, _ = cmd.Process.Kill(), cmd.Wait()
		_ = conn.SetReadDeadline(time.Now().Add(time.Minute))
		if _, err := io.Copy(io.Discard, conn); errors.Is(err, unix.ECONNRESET) != forget {
			t.Errorf("forgotten: %v, and the other side reads until %v", forget, err)
		}
	}
}

// Only root may list the descriptors of a process that is exiting. That is no error, unlike the refusal to list those
// of a process that keeps running.
func TestUnreadableFDsAreIgnoredOnlyForExitingProcess(t *testing.T) {
	// Freeing its buffer makes the exit take some milliseconds.
	cmd := exec.CommandContext(t.Context(), "dd", "if=/dev/zero", "bs=256M", "count=1")
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _, _ = cmd.Process.Kill(), cmd.Wait() }()
	if _, err := out.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	pid := cmd.Process.Pid
	p, err := sys.OpenPidFD(pid)
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	root := os.Geteuid() == 0
	// use modifies the connections with no other capabilities than those given, and as another user if this is root.
	use := func(capabilities uint32) error {
		return sys.OnThread(func() error {
			header, caps := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, [2]unix.CapUserData{}
			if root {
				_ = unix.Setfsuid(65534)
				uid, _ := unix.SetfsuidRetUid(-1)
				root = uid != 0 // a user namespace may have no other user
			}
			if err := unix.Capget(&header, &caps[0]); err != nil {
				t.Error(err)
			}
			caps[0].Effective = caps[0].Permitted & capabilities
			if err := unix.Capset(&header, &caps[0]); err != nil {
				t.Error(err)
			}
			_, err := p.BreakConnections(pid, nil)
			return errors.Join(err, p.DiscardUnsentOnExit(pid))
		})
	}
	// CAP_DAC_OVERRIDE allows listing another user's descriptors, but not seeing what they are.
	for _, capabilities := range []uint32{0, 1 << unix.CAP_DAC_OVERRIDE} {
		if err := use(capabilities); root && !errors.Is(err, os.ErrPermission) {
			t.Errorf("running process of another user, capabilities %#x: %v, want a permission error",
				capabilities, err)
		}
	}
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	for resident := int64(1); resident > 0; { // it is 0 as soon as the kernel starts to free the memory
		if resident, err = sys.ProcessMemory(pid); err != nil {
			t.Fatal(err)
		}
	}
	for _, state := range []string{"exiting", "zombie"} {
		if err := use(0); err != nil {
			t.Errorf("%s: %v", state, err)
		}
		if err := p.Wait(); err != nil {
			t.Fatal(err)
		}
	}
}
