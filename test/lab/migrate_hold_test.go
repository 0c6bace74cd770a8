//go:build lab

package labtest

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
	"sauh.dev/sauh/internal/vm/qmp"
)

// slowBandwidth is a bandwidth in KiB/s at which a migration takes several seconds.
const slowBandwidth = 20_000

// crawlBandwidth is a bandwidth in KiB/s at which a migration stays in pre-copy until the test changes its parameters.
const crawlBandwidth = 256

// hold starts a migration and returns when it is in the phase. It stays there until resume, because a process that it
// needs is stopped. The phases "disks" and "postcopy" are only prolonged, by the bandwidth limit.
func (b migrationFault) hold(g *guest) *migration {
	g.r.t.Helper()
	req := api.MigrateRequest{Target: "n2", Online: true, BandwidthKiB: slowBandwidth, Downtime: 300 * time.Millisecond}
	switch b.phase {
	case "postcopy": // more dirty memory than is sent before the switch
		g.DirtyOver(96, busyDirtyRate)
		defer g.crawlAfterFirstPass("n1")()
		req.Convergence, req.Downtime = "postcopy", 50*time.Millisecond
	case "switchover": // with more left than the socket buffers hold
		g.Dirty(busyDirtyRate)
		req.BandwidthKiB, req.Compression = crawlBandwidth, "none"
	case "ownership":
		req.BandwidthKiB = crawlBandwidth
	case "precopy":
		g.Dirty(busyDirtyRate)
		req.BandwidthKiB = crawlBandwidth
	case "prepare":
		g.Dirty(busyDirtyRate)
		defer g.r.stopIncomingQEMUs(req.Target)()
	default:
		g.Dirty(busyDirtyRate)
	}
	m := g.Begin("n1", req)
	switch b.phase {
	case "prepare":
		m.holdPreparing()
	case "precopy":
		m.holdCopying()
	case "switchover":
		m.holdSwitching()
	case "ownership":
		m.holdOwning()
	case "postcopy":
		m.awaitData(b.phase)
		m.r.sampler.markMigratedAway(g.id, m.from)
	default:
		m.awaitData(b.phase)
	}
	g.r.t.Logf("%s: the migration is in phase %s: %s", clock(), b.phase, b.fault)
	return m
}

// crawlAfterFirstPass slows the next migration's pre-copy so much that it cannot converge, even if the guest gets
// little CPU time.
func (g *guest) crawlAfterFirstPass(node string) (end func()) {
	ctx, cancel := context.WithCancel(g.r.t.Context())
	source, err := g.monitor(ctx, node)
	testutil.Must(g.r.t, err)
	events := source.Subscribe(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() {
		passes := 0
		for ev := range events {
			if ev.Name != "MIGRATION_PASS" {
				continue
			}
			if passes++; passes == 2 { // a failure shows as a migration without post-copy
				_ = source.Execute(ctx, "migrate-set-parameters", map[string]int{"max-bandwidth": crawlBandwidth << 10},
					nil)
			}
		}
	})
	return func() {
		cancel()
		watcher.Wait()
		_ = source.Close()
	}
}

// awaitData waits until the migration is in a phase and has transferred something.
func (m *migration) awaitData(phase string) {
	m.r.t.Helper()
	m.progress(func(p model.Progress) bool { return p.Phase == phase && p.TransferredBytes > 0 })
}

// stopIncomingQEMUs makes each QEMU that is to receive a guest on a node stop itself before it does anything, by a
// script of the same name that comes first in the node's PATH.
func (r *testLab) stopIncomingQEMUs(node string) (undo func()) {
	r.t.Helper()
	script := "/usr/local/bin/" + qemu.Binary
	r.Shell(node, fmt.Sprintf(`real=$(command -v %[1]s) && cat >%[2]s <<END && chmod 755 %[2]s
#!/bin/sh
case "\$*" in *-incoming*) kill -STOP \$\$ ;; esac
exec $real "\$@"
END`, qemu.Binary, script))
	return func() { r.Shell(node, "rm "+script) }
}

// holdPreparing waits until the QEMU that is to receive the guest has stopped itself.
func (m *migration) holdPreparing() {
	m.r.t.Helper()
	m.r.Eventually("the target's QEMU is stopped", waitTimeout, func() error {
		for _, pid := range m.qemus(m.to) {
			if stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid)); err == nil &&
				strings.Contains(string(stat), ") T ") {
				m.r.stopped = append(m.r.stopped, pid)
				return nil
			}
		}
		return errors.New("there is none")
	})
}

// holdCopying stops the target's QEMU during pre-copy.
func (m *migration) holdCopying() {
	m.r.t.Helper()
	m.awaitData("precopy")
	source := m.source()
	defer source.Close()
	m.freeze()
	m.limit(source, slowBandwidth<<10)
}

// holdSwitching stops the target's QEMU and then allows the source so long a downtime that it pauses the guest at once.
// The rest of the memory cannot be delivered.
func (m *migration) holdSwitching() {
	m.r.t.Helper()
	const longestDowntimeMS = 2_000_000 // that QEMU accepts
	m.awaitData("precopy")
	source := m.source()
	defer source.Close()
	events := source.Subscribe(m.r.ctx(waitTimeout))
	m.freeze()
	m.set(source, "downtime-limit", longestDowntimeMS)
	for ev := range events {
		if ev.Name == "STOP" {
			return
		}
	}
	m.r.t.Fatal("the source did not pause the guest")
}

// holdOwning holds the migration in the phase "ownership", in which the guest is reassigned to the target node. It
// stops the target's agent, which would end that phase, and lets the memory transfer finish.
func (m *migration) holdOwning() {
	m.r.t.Helper()
	m.awaitData("precopy")
	source := m.source()
	defer source.Close()
	m.r.Signal(m.to, agentUnit, syscall.SIGSTOP)
	m.limit(source, math.MaxInt32)
	m.progress(func(p model.Progress) bool { return p.Phase == "ownership" })
}

// source connects to the QEMU that sends the guest. The caller closes the connection.
func (m *migration) source() *qmp.Conn {
	m.r.t.Helper()
	conn, err := m.g.monitor(m.r.ctx(waitTimeout), m.from)
	if err != nil {
		m.r.t.Fatal(err)
	}
	return conn
}

// set changes a parameter of the running migration.
func (m *migration) set(source *qmp.Conn, name string, value int) {
	m.r.t.Helper()
	if err := source.Execute(m.r.ctx(waitTimeout), "migrate-set-parameters", map[string]int{name: value},
		nil); err != nil {
		m.r.t.Fatal(err)
	}
}

// limit changes the bandwidth limit of the running migration, both in QEMU and in the kernel's pacing of its sockets.
func (m *migration) limit(source *qmp.Conn, bytesPerSecond int) {
	m.r.t.Helper()
	// The agent sets the pacing shortly after the transfer has started, which would undo the change.
	m.r.Eventually("the migration's connections are rate-limited", waitTimeout, func() error {
		var rates []uint64
		m.eachConnection(func(fd int) {
			rates = append(rates,
				testutil.Value(unix.GetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_MAX_PACING_RATE))(m.r.t))
		})
		if len(rates) == 0 || slices.Contains(rates, math.MaxUint64) {
			return fmt.Errorf("their rates are %v", rates)
		}
		return nil
	})
	m.set(source, "max-bandwidth", bytesPerSecond)
	m.eachConnection(func(fd int) {
		testutil.Must(m.r.t, unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_MAX_PACING_RATE, bytesPerSecond))
	})
}

// eachConnection calls do with a copy of each IPv4 connection of the source's QEMU and its relay.
func (m *migration) eachConnection(do func(fd int)) {
	m.r.t.Helper()
	for _, pid := range testutil.Value(m.g.cgroup(m.from).Procs())(m.r.t) {
		process, err := unix.PidfdOpen(pid, 0)
		testutil.Must(m.r.t, err)
		files, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))
		testutil.Must(m.r.t, err)
		for _, file := range files {
			number, _ := strconv.Atoi(file.Name())
			fd, err := unix.PidfdGetfd(process, number, 0)
			if err != nil {
				continue // closed meanwhile
			}
			peer, _ := unix.Getpeername(fd) // most are not sockets
			if _, ok := peer.(*unix.SockaddrInet4); ok {
				do(fd)
			}
			_ = unix.Close(fd)
		}
		_ = unix.Close(process)
	}
}

// freeze stops all QEMUs of the guest on the target.
func (m *migration) freeze() {
	m.r.stopped = append(m.r.stopped, m.qemus(m.to)...)
	m.signal(m.to, syscall.SIGSTOP)
}

// resume continues all stopped processes that are still alive.
func (m *migration) resume() {
	for _, pid := range m.r.stopped {
		_ = syscall.Kill(pid, syscall.SIGCONT)
	}
	m.r.stopped = nil
}

// qemus returns the guest's current QEMU processes on a node, including those that have just started.
func (m *migration) qemus(node string) (pids []int) {
	all, _ := m.g.cgroup(node).Procs() // none without a cgroup
	for _, pid := range all {
		if isQEMU(pid) {
			pids = append(pids, pid)
		}
	}
	return pids
}

func (m *migration) task() (model.Task, error) {
	return m.r.API(m.from).Task(m.r.ctx(waitTimeout), m.upid)
}

// awaitProgressOrEnd waits for a matching progress report. It returns false if the migration ends first.
func (m *migration) awaitProgressOrEnd(fits func(model.Progress) bool) (last model.Task, ok bool) {
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for begin := time.Now(); time.Since(begin) < waitTimeout; <-tick.C {
		task, err := m.task()
		if err != nil {
			continue
		}
		if last = task; task.Progress != nil && fits(*task.Progress) {
			return task, true
		}
		if task.End != 0 {
			break
		}
	}
	return last, false
}
