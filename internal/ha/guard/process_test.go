package guard

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/testutil"
)

func newRoleConfig(t *testing.T) roleConfig {
	t.Helper()
	return roleConfig{
		Socket: filepath.Join(t.TempDir(), "g.sock"), CgroupRoot: testRoot(t), Epoch: 7, Clock: newClock(t),
	}
}

// suspend sends SIGSTOP to a child and waits until it has stopped.
func suspend(t *testing.T, p *os.Process) {
	t.Helper()
	must(t, p.Signal(syscall.SIGSTOP))
	must(t, unix.Waitid(unix.P_PID, p.Pid, new(unix.Siginfo), unix.WSTOPPED, nil))
}

// startProcess starts the guard (the node's self-fencing daemon) as a separate process and waits until it responds.
func startProcess(t *testing.T, rc roleConfig, files ...*os.File) (*Client, *os.Process) {
	t.Helper()
	cmd := spawn(t, "guard", rc, files...)
	var c *Client
	testutil.Eventually(t, "the guard process responds", func() (ok bool) {
		var err error
		c, err = Dial(t.Context(), rc.Socket)
		if err != nil {
			return false
		}
		s, err := c.Status(t.Context())
		return err == nil && s.PID == cmd.Process.Pid
	})
	return c, cmd.Process
}

func TestGuestsFreezeWhileAgentIsStoppedAndThawWhenItResumes(t *testing.T) {
	rc := newRoleConfig(t)
	c, _ := startProcess(t, rc)
	agent := spawn(t, "agent", rc)
	testutil.Eventually(t, "protected", func() bool { return c.Protect(t.Context(), testGroup("100", 7)) == nil })
	file, _ := startGuest(t, rc.CgroupRoot, "100")

	suspend(t, agent.Process)
	rc.Clock.toFreeze(t)
	testutil.Eventually(t, "frozen", func() bool { return stateOf(t, c, "100") == lease.Frozen })
	mustNotGrow(t, file)
	must(t, agent.Process.Signal(syscall.SIGCONT))
	testutil.Eventually(t, "thawed", func() bool { return stateOf(t, c, "100") == lease.Running })
	mustGrow(t, file)

	// The guard outlives its agent and accepts the next one.
	must(t, agent.Process.Kill())
	_ = agent.Wait()
	rc.Clock.toFreeze(t)
	testutil.Eventually(t, "frozen again", func() bool { return stateOf(t, c, "100") == lease.Frozen })
	spawn(t, "agent", rc)
	mustGrow(t, file)
}

// pipeHeld reports whether a process has the write end of the pipe open.
func pipeHeld(t *testing.T, r *os.File) bool {
	t.Helper()
	must(t, r.SetReadDeadline(time.Now().Add(50*time.Millisecond)))
	_, err := r.Read(make([]byte, 1))
	return os.IsTimeout(err)
}

func TestStoppedGuardHasNotFedPastDeadline(t *testing.T) {
	rc := newRoleConfig(t)
	rc.Feeds = filepath.Join(t.TempDir(), "feeds")
	reader, writer, err := os.Pipe()
	must(t, err)
	defer reader.Close()
	c, process := startProcess(t, rc, writer)
	writer.Close()
	testutil.Eventually(t, "fed", func() bool { return lastFeed(t, rc.Feeds) > 0 })
	deadline := rc.Clock.now() + shortParams().Lease
	must(t, c.Renew(t.Context(), 7, deadline))
	must(t, c.Protect(t.Context(), testGroup("100", 7)))
	startGuest(t, rc.CgroupRoot, "100")
	testutil.Eventually(t, "the holder listens", func() bool {
		_, err := os.Stat(holderSocket(rc.Socket))
		return err == nil
	})
	for now := rc.Clock.now(); now < deadline-shortParams().FreezeMargin; now += 50 * time.Millisecond {
		rc.Clock.set(t, now)
		must(t, c.Renew(t.Context(), 7, deadline)) // extends nothing; the guard does what is due before it responds
	}
	suspend(t, process)
	if expires := lastFeed(t, rc.Feeds) + shortParams().Watchdog; expires > deadline {
		t.Errorf("the watchdog expires %v after the deadline", expires-deadline)
	}
}

func TestKilledGuardLeavesWatchdogOpenAndSuccessorFreezesGuests(t *testing.T) {
	dir := t.TempDir()
	rc := newRoleConfig(t)
	rc.Feeds = filepath.Join(dir, "feeds")
	reader, writer, err := os.Pipe()
	must(t, err)
	defer reader.Close()
	c, process := startProcess(t, rc, writer)
	writer.Close()
	testutil.Eventually(t, "fed", func() bool { return lastFeed(t, rc.Feeds) > 0 })
	must(t, c.Renew(t.Context(), 7, rc.Clock.now()+shortParams().Lease))
	must(t, c.Protect(t.Context(), testGroup("100", 7)))
	file, _ := startGuest(t, rc.CgroupRoot, "100")
	must(t, os.MkdirAll(filepath.Join(GuestsDir(rc.CgroupRoot), "200"), 0o755))
	free, _ := startGuest(t, rc.CgroupRoot, "200") // never registered with the guard
	testutil.Eventually(t, "the holder listens", func() bool {
		_, err := os.Stat(holderSocket(rc.Socket))
		return err == nil
	})

	must(t, process.Kill())
	_, _ = process.Wait()
	if !pipeHeld(t, reader) {
		t.Fatal("the guard's death closed the watchdog")
	}
	second, err := os.OpenFile(filepath.Join(dir, "second"), os.O_CREATE|os.O_RDWR, 0o600)
	must(t, err)
	defer second.Close()
	c, next := startProcess(t, rc, second)
	testutil.Eventually(t, "frozen", func() bool { return stateOf(t, c, "100") == lease.Frozen })
	mustNotGrow(t, file)
	mustGrow(t, free)
	testutil.Eventually(t, "the first holder is gone", func() bool { return !pipeHeld(t, reader) })
	must(t, c.Renew(t.Context(), 7, rc.Clock.now()+shortParams().Lease))
	mustGrow(t, file)

	// Signal the guard twice. It must keep running until the guest is dead.
	must(t, next.Signal(syscall.SIGTERM))
	testutil.Eventually(t, "stopping", func() bool { s, err := c.Status(t.Context()); return err == nil && s.Stopping })
	must(t, next.Signal(syscall.SIGTERM))
	mustGrow(t, free)
	must(t, c.Fence(t.Context(), 8))
	state, err := next.Wait()
	must(t, err)
	if state.ExitCode() != 0 {
		t.Errorf("the guard exited with %v", state)
	}
	mustGrow(t, free)
}

func TestGuardProcessIsHardenedOrReportsWhyNot(t *testing.T) {
	rc := newRoleConfig(t)
	c, process := startProcess(t, rc)
	s, err := c.Status(t.Context())
	must(t, err)
	weak := strings.Join(s.Weaknesses, "\n")
	proc := func(name string) string {
		b, err := os.ReadFile(filepath.Join("/proc", itoa(process.Pid), name))
		must(t, err)
		return string(b)
	}
	if got := proc("oom_score_adj"); got != "-1000\n" && !strings.Contains(weak, "out-of-memory killer") {
		t.Errorf("oom_score_adj is %q and the status does not report it: %s", got, weak)
	}
	if strings.Contains(proc("status"), "VmLck:\t       0 kB") && !strings.Contains(weak, "lock memory") {
		t.Errorf("no memory is locked and the status does not report it: %s", weak)
	}
	const policy = 40 // the field of /proc/PID/stat, counted from 0; 2 is SCHED_RR
	if got := strings.Fields(proc("stat"))[policy]; got != "2" && !strings.Contains(weak, "real-time") {
		t.Errorf("the scheduling policy is %s and the status does not report it: %s", got, weak)
	}
}
