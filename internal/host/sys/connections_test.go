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

// Two connections of another process, of which one is to be broken while the process does nothing with either.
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
	cmd := exec.CommandContext(t.Context(), "bash", "-c", `exec 5<>/dev/tcp/127.0.0.1/"$0" 6<>/dev/tcp/127.0.0.1/"$1"; echo; exec sleep 60`, peers[0], peers[1])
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
	n, err := p.BreakConnections(cmd.Process.Pid, []netip.AddrPort{netip.MustParseAddrPort(listeners[0].Addr().String())})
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

// What is on its way when a process is killed must not arrive later, when another one may write to the same place.
func TestWhatAProcessHasWrittenIsForgottenWithIt(t *testing.T) {
	for _, forget := range []bool{false, true} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		_, port, _ := net.SplitHostPort(l.Addr().String())
		cmd := exec.CommandContext(t.Context(), "bash", "-c", `exec 5<>/dev/tcp/127.0.0.1/"$0"; exec cat /dev/zero >&5`, port)
		if err := cmd.Start(); err != nil {
			t.Skip(err)
		}
		defer func() { _, _ = cmd.Process.Kill(), cmd.Wait() }()
		conn, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if _, err := io.CopyN(io.Discard, conn, 1<<20); err != nil { // more than that is on its way already
			t.Fatal(err)
		}
		p, err := sys.OpenPidFD(cmd.Process.Pid)
		if err != nil {
			t.Fatal(err)
		}
		defer p.Close()
		if forget {
			if err := p.ForgetConnections(cmd.Process.Pid); err != nil {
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
