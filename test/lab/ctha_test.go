//go:build lab

package labtest

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/ceph/cephtest"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// These tests inject each fault once. SAUH_HA_ROUNDS repeats them in the same lab, and SAUH_HA_PROFILE=fast shortens
// each round by five seconds on a machine that is otherwise idle.

func TestContainerOnASharedDirectorySurvivesPowerCutsAndHungOwners(t *testing.T) {
	newHAContainer(openForRounds(t), "nas", nil).survive()
}

func TestContainerOnCephSurvivesPowerCutsAndHungOwners(t *testing.T) {
	r := openForRounds(t)
	run := r.startCeph()
	// the guard (the node's self-fencing daemon) then blocks qemu-storage-daemon's sockets when the lease expires
	r.Must("n1", "storage set fast --late-writes yes --content images,rootdir")
	r.fenceByBlocklist()
	newHAContainer(r, "fast", run).survive()
}

func TestContainerIsRelocatedByHAAndPausedByALostQuorum(t *testing.T) {
	r := open(t)
	c := newHAContainer(r, "nas", nil)
	l := c.StartWriteVerifier()
	r.Refused("n1", "ha migrate vm:150 --to n3", "use ct:150")
	r.Must("n1", "ha migrate 150 --to n3")
	c.mustRunOn("n3")
	l.MustProgress(waitTimeout)

	boot, node := c.MustRespond(waitTimeout).BootID, r.initOf("n3")
	r.Signal("n1", agentUnit, syscall.SIGSTOP)
	r.Signal("n2", agentUnit, syscall.SIGSTOP)
	r.Eventually("the container is frozen, and its kernel does not accept connections", waitTimeout, func() error {
		if frozen, err := c.cgroup("n3").GuestFrozen(); !frozen {
			return cmp.Or(err, errors.New("it is not frozen"))
		}
		conn, err := c.connect(80, time.Second)
		if err != nil {
			return nil //nolint:nilerr // the awaited outcome
		}
		return errors.Join(conn.Close(), errors.New("it accepts connections"))
	})
	r.Signal("n1", agentUnit, syscall.SIGCONT)
	r.Signal("n2", agentUnit, syscall.SIGCONT)
	r.stopped = nil
	r.AwaitHealthy()
	l.MustProgress(waitTimeout)
	if c.MustRespond(waitTimeout).BootID != boot || r.initOf("n3") != node {
		t.Error("the container or its node was restarted")
	}

	r.Must("n1", "ha maintenance on n3")
	c.mustLeave("n3")
	l.MustProgress(waitTimeout)
	r.Must("n1", "ha maintenance off n3")
	c.mustRunOn("n3")
	l.MustProgress(waitTimeout)
	l.MustBeIntact()
}

func openForRounds(t *testing.T) *testLab {
	t.Helper()
	r := fresh(t, "room", len(nodes()))
	r.profile = os.Getenv("SAUH_HA_PROFILE")
	r.BuildCluster()
	r.AwaitHealthy()
	return r
}

// haContainer is an HA-managed probe container (the lab's test container).
type haContainer struct {
	*guest
	owner string
	ceph  *cephtest.Runner // nil on the shared directory
}

func newHAContainer(r *testLab, storageID string, run *cephtest.Runner) *haContainer {
	r.t.Helper()
	created := r.ProbeContainer(150, "n1", map[string]string{"rootfs": storageID + ":0.25"})
	c := &haContainer{guest: created.guest, ceph: run}
	r.Must("n1", "ha add ct:150")
	c.mustRunOn("n1")
	return c
}

// await waits until HA's status of the container, as seen by a node, satisfies ok.
func (c *haContainer) await(what, node string, ok func(api.HAResource) bool) {
	c.r.t.Helper()
	c.r.Eventually("the container "+what, waitTimeout, func() error {
		st, err := c.r.API(node).HAStatus(c.r.ctx(attemptTimeout))
		if err != nil {
			return err
		}
		i := slices.IndexFunc(st.Services, func(s api.HAResource) bool { return s.SID == fmt.Sprint("ct:", c.id) })
		if i < 0 || !ok(st.Services[i]) {
			return fmt.Errorf("%+v", st.Services)
		}
		c.owner = st.Services[i].Node
		return nil
	})
}

func (c *haContainer) mustRunOn(node string) {
	c.r.t.Helper()
	c.await("runs guarded on "+node, node, func(s api.HAResource) bool {
		return s.Node == node && s.Status == "started" && c.registeredWithGuard(node) && c.cgroup(node).HasDiskCgroup()
	})
	c.MustRespond(waitTimeout)
}

// mustLeave waits until another node owns the container.
func (c *haContainer) mustLeave(node string) {
	c.r.t.Helper()
	c.await("has left "+node, c.r.otherThan(node), func(s api.HAResource) bool { return s.Node != node })
}

// survive injects each fault under fsync load. After each, it checks the file system, and that no acknowledged write
// was lost.
func (c *haContainer) survive() {
	t := c.r.t
	rounds := testutil.Value(strconv.Atoi(cmp.Or(os.Getenv("SAUH_HA_ROUNDS"), "1")))(t)
	for round := 1; round <= rounds && !t.Failed(); round++ {
		for _, fault := range []struct {
			name   string
			inject func(lost string, l *writeVerifier)
		}{{"power cut", c.cutPower}, {"hung owner", c.hangOwner}} {
			began, lost, l := time.Now(), c.owner, c.StartWriteVerifier()
			c.dirtyCache()
			l.MustProgress(waitTimeout)
			fault.inject(lost, l)
			sum := l.MustBeIntact()
			c.mustHaveCleanFileSystem()
			t.Logf("round %d, %s of %s: stalled for %v; took %v", round, fault.name, lost,
				longestStall(sum).Round(100*time.Millisecond), time.Since(began).Round(100*time.Millisecond))
		}
	}
}

// dirtyCache leaves data and directory changes in the page cache. The recovered container reuses those blocks, so a
// delayed write from the old node would damage its file system.
func (c *haContainer) dirtyCache() {
	c.r.t.Helper()
	const script = `rm -rf /cached; mkdir /cached && for i in $(seq 32); do head -c 131072 /dev/urandom ` +
		`>/cached/$i; done`
	c.r.Shell(c.owner, fmt.Sprintf("sauh ct exec %s -- sh -c '%s' </dev/null", c.id, script))
}

func (c *haContainer) cutPower(lost string, l *writeVerifier) {
	r := c.r
	r.PowerOff(lost)
	c.mustLeave(lost)
	r.PowerOn(lost)
	if c.ceph != nil {
		i := slices.IndexFunc(c.ceph.Nodes, func(n cephtest.Node) bool { return n.Name == lost })
		for _, d := range c.ceph.Daemons(c.ceph.Nodes[i]) {
			c.ceph.Stop(d)
			testutil.Must(r.t, c.ceph.Start(d))
		}
	}
	c.mustRunOn(c.owner)
	l.MustProgress(waitTimeout)
	c.awaitReturn(lost)
}

// hangOwner sends SIGSTOP to the agent on the container's node, and to the container's qemu-storage-daemon in the
// middle of its work. The daemon is resumed as soon as another node owns the container, and the agent once the
// recovered container has written.
func (c *haContainer) hangOwner(lost string, l *writeVerifier) {
	r, t := c.r, c.r.t
	node := r.initOf(lost)
	pids := testutil.Value(c.cgroup(lost).Child(sys.DiskCgroup).Procs())(t)
	// uses a pidfd, because the process may have exited before it is resumed
	daemon := testutil.Value(os.FindProcess(pids[0]))(t)
	r.stopped = append(r.stopped, daemon.Pid)
	testutil.Must(t, daemon.Signal(syscall.SIGSTOP))
	r.Signal(lost, agentUnit, syscall.SIGSTOP)
	c.mustLeave(lost)
	if err := daemon.Signal(syscall.SIGCONT); !errors.Is(err, os.ErrProcessDone) {
		testutil.Must(t, err)
	}
	c.mustRunOn(c.owner)
	l.MustProgress(waitTimeout)
	c.dirtyCache()
	r.Signal(lost, agentUnit, syscall.SIGCONT)
	r.stopped = nil
	c.awaitReturn(lost)
	r.Eventually("the old container is gone", waitTimeout, func() error {
		if _, err := c.cgroup(lost).Populated(); !errors.Is(err, fs.ErrNotExist) {
			return cmp.Or(err, errors.New("its cgroup exists"))
		}
		return nil
	})
	if r.initOf(lost) != node {
		t.Errorf("%s was reset although its guard could freeze the container", lost)
	}
	l.MustProgress(waitTimeout)
}

// awaitReturn waits until a node that was fenced can take the container again.
func (c *haContainer) awaitReturn(node string) {
	r := c.r
	r.AwaitHealthy()
	if c.ceph == nil {
		return
	}
	r.Eventually(node+" reaches Ceph", waitTimeout, func() error {
		return r.Exec(r.ctx(attemptTimeout), node, "rbd", "ls").Run()
	})
	testutil.Must(r.t, c.ceph.Await(r.ctx(waitTimeout), ceph.Status.Ready))
	r.AwaitFenceTests()
	r.AwaitHealthy()
}

// mustHaveCleanFileSystem shuts the container down, checks its volume, and starts it again.
func (c *haContainer) mustHaveCleanFileSystem() {
	r, t := c.r, c.r.t
	t.Helper()
	r.Must(c.owner, "ha set ct:150 --state stopped")
	c.await("is stopped", c.owner, func(s api.HAResource) bool { return s.Status == "stopped" })
	file := filepath.Join(r.NAS(), "images", "150", "vm-150-disk-0.raw")
	if c.ceph != nil {
		r.Shell(c.owner, "rm -f /srv/nas/export.raw && rbd export --no-progress vm-150-disk-0 /srv/nas/export.raw")
		file = filepath.Join(r.NAS(), "export.raw")
	}
	if err := lxc.Check(r.ctx(waitTimeout), t.TempDir(), lxc.Image{Path: file, Format: storage.Raw}); err != nil {
		t.Fatal(err)
	}
	r.Must(c.owner, "ha set ct:150 --state started")
	c.mustRunOn(c.owner)
}
