//go:build lab

package labtest

import (
	"cmp"
	"errors"
	"strings"
	"syscall"
	"testing"
)

const mountedRoot = "/var/lib/lxc/150/rootfs"

// Mounting a stopped container registers it with the guard (the node's self-fencing daemon), as a start does.
func TestAMountedContainerIsLockedAndFencedLikeARunningOne(t *testing.T) {
	r := openForRounds(t)
	c := newHAContainer(r, "nas", nil)
	wantOutput := func(line, want string) {
		t.Helper()
		if got := r.Shell("n1", line); !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", line, got, want)
		}
	}
	r.Refused("n2", "pct mount 150", "is on node n1")
	r.Refused("n1", "pct fsck 150", "shut it down")
	wantOutput("pct mount 150 && echo live >"+mountedRoot+"/note && pct unmount 150 && pct exec 150 cat /note", "live")
	wantOutput("pct fstrim 150", "bytes) trimmed")
	wantOutput("pct cpusets", "150: ")

	r.Must("n1", "pct shutdown 150")
	wantOutput("pct fstrim 150", "bytes) trimmed")
	wantOutput("pct fsck 150 --force", "rootfs: ")
	wantOutput("pct df 150", "rootfs nas:150/")
	r.Refused("n1", "pct unmount 150", "is not mounted")
	wantOutput("pct mount 150 && pct list", "mounted      ")
	r.Refused("n1", "pct start 150", "locked (mounted)")
	r.Refused("n1", "pct migrate 150 n2", "locked (mounted)")
	wantOutput("cd "+mountedRoot+"; pct unmount 150; true", "is in use")
	r.Shell("n1", "echo synced >"+mountedRoot+"/note && sync -f "+mountedRoot+" && echo late >"+mountedRoot+"/late")
	if !c.registeredWithGuard("n1") {
		t.Fatal("the guard does not cover the mount")
	}

	r.Signal("n1", agentUnit, syscall.SIGSTOP)
	r.Eventually("the mount's daemon is frozen", waitTimeout, func() error {
		if frozen, err := c.cgroup("n1").Frozen(); !frozen {
			return cmp.Or(err, errors.New("it is not frozen"))
		}
		return nil
	})
	c.mustLeave("n1")
	// The recovery writes a fence marker (a poison pill on shared storage), which makes the old node's guard kill the
	// frozen qemu-storage-daemon.
	r.Must(c.owner, "ha set ct:150 --state started")
	c.mustRunOn(c.owner)
	r.Signal("n1", agentUnit, syscall.SIGCONT)
	r.stopped = nil
	r.Eventually("the mount is gone", waitTimeout, func() error {
		if left := r.Shell("n1", "ls -d "+mountedRoot+" 2>/dev/null; pgrep -af 'vm-150-dis[k]'; true"); left != "" {
			return errors.New(left)
		}
		return nil
	})
	if got := r.Shell(c.owner, "pct exec 150 cat /note"); got != "synced" {
		t.Errorf("the recovered container has %q", got)
	}
	r.AwaitHealthy()
	c.mustHaveCleanFileSystem()
}
