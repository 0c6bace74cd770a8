package guard

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

// blockedGroup returns the group (cgroup) of a guest whose QEMU is itself the client of a storage with late writes
// (writes that reach the storage after their guest was frozen or killed). epoch is the node's fencing counter.
func blockedGroup(epoch uint64) lease.Group {
	return lease.Group{Name: "100", Epoch: epoch, OnDeadline: lease.ResetMachine, BlockNetwork: true}
}

// startBlockingRig starts the guard (the node's self-fencing daemon) and registers blockedGroup with it.
func startBlockingRig(t *testing.T, changes ...func(*Config)) *rig {
	t.Helper()
	r := startRig(t, changes...)
	if s := testutil.Value(r.client.Status(t.Context()))(t); !s.BlocksNetwork {
		t.Skip("needs cgroup BPF programs:", s.CannotBlock)
	}
	r.renew(1)
	must(t, r.client.Protect(t.Context(), blockedGroup(1)))
	return r
}

// storageClient is a process in the group's cgroup that continuously writes to a server on the loopback interface.
type storageClient struct {
	t      *testing.T
	cmd    *exec.Cmd
	server *net.TCPConn
}

// startStorageClient returns when the client's socket holds data that the server, which does not read, cannot take.
func startStorageClient(t *testing.T, root string) *storageClient {
	t.Helper()
	return startStorageClientIn(t, sys.Cgroup(GuestsDir(root)).Child("100"))
}

func startStorageClientIn(t *testing.T, group sys.Cgroup) *storageClient {
	t.Helper()
	l := testutil.Value(net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}))(t)
	defer l.Close()
	dir := testutil.Value(os.Open(string(group)))(t)
	defer dir.Close()
	_, port, _ := net.SplitHostPort(l.Addr().String())
	cmd := exec.CommandContext(t.Context(), "bash", "-c",
		`exec 5<>/dev/tcp/127.0.0.1/"$0"; head -c 200000 /dev/zero >&5; echo; exec cat /dev/zero >&5`, port)
	cmd.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(dir.Fd())}
	raw := testutil.Value(l.SyscallConn())(t)
	must(t, raw.Control(func(fd uintptr) {
		must(t, unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUF, 32<<10))
	}))
	out := testutil.Value(cmd.StdoutPipe())(t)
	must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	c := &storageClient{t: t, cmd: cmd, server: testutil.Value(l.AcceptTCP())(t)}
	t.Cleanup(func() { _ = c.server.Close() })
	testutil.Value(bufio.NewReader(out).ReadByte())(t)
	return c
}

// delivers reports whether the client's kernel sends more data when the server makes room for it.
func (c *storageClient) delivers(wait time.Duration) bool {
	c.t.Helper()
	received := 0
	must(c.t, testutil.Value(c.server.SyscallConn())(c.t).Control(func(fd uintptr) {
		received = testutil.Value(unix.IoctlGetInt(int(fd), unix.SIOCINQ))(c.t)
	}))
	must(c.t, c.server.SetReadDeadline(time.Time{}))
	testutil.Value(io.CopyN(io.Discard, c.server, int64(received)))(c.t)
	must(c.t, c.server.SetReadDeadline(time.Now().Add(wait)))
	n, _ := c.server.Read(make([]byte, 1))
	return n > 0
}

func (c *storageClient) mustDeliver() {
	c.t.Helper()
	if !c.delivers(hangTimeout) {
		c.t.Fatal("no data arrives")
	}
}

func (c *storageClient) mustNotDeliver() {
	c.t.Helper()
	if c.delivers(500 * time.Millisecond) { // two retransmission timeouts
		c.t.Fatal("a late write arrived")
	}
}

// crash kills the process without involving the guard.
func (c *storageClient) crash() {
	c.t.Helper()
	must(c.t, c.cmd.Process.Kill())
	_ = c.cmd.Wait()
}

func (r *rig) freeze() {
	r.t.Helper()
	r.clock.toFreeze(r.t)
	testutil.Eventually(r.t, "frozen", func() bool { return r.state("100") == lease.Frozen })
}

func (r *rig) mustReset() {
	r.t.Helper()
	select {
	case <-r.resets:
	case <-time.After(hangTimeout):
		r.t.Fatal("no reset")
	}
}

// This is the hazard. It also shows that the other tests can see a late write.
func TestFreezeWithoutBlockDoesNotStopBufferedData(t *testing.T) {
	r := startRig(t)
	r.renew(1)
	must(t, r.client.Protect(t.Context(), testGroup("100", 1)))
	c := startStorageClient(t, r.root)
	r.freeze()
	c.mustDeliver()
}

func TestFrozenGuestSendsNothingUntilThawedAndNodeIsNotReset(t *testing.T) {
	dropped := make(chan struct{}, 100)
	r := startBlockingRig(t, func(c *Config) { c.dropUnresolved = func() error { dropped <- struct{}{}; return nil } })
	c := startStorageClient(t, r.root)
	r.freeze()
	r.clock.set(t, r.clock.now()+time.Hour)
	r.keepsFeeding()
	c.mustNotDeliver()
	testutil.Eventually(t, "queued packets are discarded", func() bool { return len(dropped) > 0 })
	r.renew(1)
	c.mustDeliver()
	if len(r.resets) > 0 {
		t.Error("the node was reset")
	}
}

func TestSocketsOfDeadGuestStayBlockedWhileSuccessorSends(t *testing.T) {
	for name, end := range map[string]func(*rig, *storageClient) (epoch uint64){
		"fenced while running": func(r *rig, _ *storageClient) uint64 {
			must(r.t, r.client.Fence(r.t.Context(), 2))
			return 2
		},
		"fenced while frozen": func(r *rig, _ *storageClient) uint64 {
			r.freeze()
			must(r.t, r.client.Fence(r.t.Context(), 2))
			return 2
		},
		"crashed while running": func(r *rig, c *storageClient) uint64 {
			c.crash()
			must(r.t, r.client.Unprotect(r.t.Context(), "100"))
			return 1
		},
		"crashed while frozen": func(r *rig, c *storageClient) uint64 {
			r.freeze()
			c.crash()
			return 1
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := startBlockingRig(t)
			old := startStorageClient(t, r.root)
			epoch := end(r, old)
			r.renew(epoch)
			must(t, r.client.Protect(t.Context(), blockedGroup(epoch)))
			startStorageClient(t, r.root).mustDeliver()
			old.mustNotDeliver()
		})
	}
}

func TestGuestRemovedFromHAKeepsSending(t *testing.T) {
	r := startBlockingRig(t)
	c := startStorageClient(t, r.root)
	must(t, r.client.Unprotect(t.Context(), "100"))
	c.mustDeliver()
}

func TestBlockSurvivesGuardRestartAndIsLifted(t *testing.T) {
	first := startBlockingRig(t)
	c := startStorageClient(t, first.root)
	b := testutil.Value(openBlocker(first.root))(t)
	must(t, b.Block(filepath.Join(GuestsDir(first.root), "100")))
	must(t, b.Close())
	c.mustNotDeliver()
	// The first guard's clock is stopped, so it does nothing from here on.
	next := startRig(t, func(c *Config) { c.CgroupRoot = first.root })
	testutil.Eventually(t, "frozen", func() bool { return next.state("100") == lease.Frozen })
	next.keepsFeeding()
	next.renew(1)
	c.mustDeliver()
}

func TestGuardThatCannotBlockReportsItAndResetsNode(t *testing.T) {
	r := startRig(t, func(c *Config) {
		c.openBlocker = func(string) (blocker, error) { return nil, syscall.EPERM }
	})
	r.renew(1)
	must(t, r.client.Protect(t.Context(), blockedGroup(1)))
	s := testutil.Value(r.client.Status(t.Context()))(t)
	if s.BlocksNetwork || !strings.Contains(s.CannotBlock, "not permitted") || !s.Groups[0].Resets() {
		t.Errorf("status: %+v", s)
	}
	r.clock.toFreeze(t)
	r.mustReset()
}

// failingBlocker passes the probe, and then fails until the test ends.
type failingBlocker struct {
	blocker
	test context.Context
}

func (b failingBlocker) Block(cgroup string) error {
	if b.test.Err() == nil {
		return errors.New("out of memory")
	}
	return b.blocker.Block(cgroup)
}

func TestUnconfirmedBlockResetsNode(t *testing.T) {
	for name, start := range map[string]func(*testing.T) *rig{
		"it fails": func(t *testing.T) *rig {
			return startBlockingRig(t, func(c *Config) {
				c.openBlocker = func(root string) (blocker, error) {
					b, err := openBlocker(root)
					if err != nil {
						return nil, err
					}
					return failingBlocker{b, t.Context()}, nil
				}
			})
		},
		"the cgroup was removed": func(t *testing.T) *rig {
			r := startBlockingRig(t)
			must(t, os.Remove(filepath.Join(GuestsDir(r.root), "100")))
			return r
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := start(t)
			r.clock.toFreeze(t)
			testutil.Eventually(t, "freezing", func() bool { return r.state("100") == lease.Freezing })
			r.clock.set(t, r.clock.now()+shortParams().FreezeMargin*3/4)
			r.mustReset()
		})
	}
}
