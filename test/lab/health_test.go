//go:build lab

package labtest

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/lab"
	labguest "sauh.dev/sauh/internal/lab/guest"
)

func TestAGuestThatPanickedIsResetByPolicy(t *testing.T) { measurePanicReset(open(t)) }

func TestGuestMigratesLiveWhenItsNetworkIsLost(t *testing.T) { guestLinkDown(open(t)) }

func TestAGuestIsStartedElsewhereWhenItsNodeHasLostTheStorage(t *testing.T) { storageFails(open(t)) }

// lossReportDelay exceeds the time for which a node's HA lease must have been valid before the node reports a lost
// storage or network.
const lossReportDelay = 20 * time.Second

// awaitHealthReports returns when the nodes have been healthy for long enough to report such a loss at once.
func (r *testLab) awaitHealthReports() { r.waitOut(lossReportDelay - time.Since(r.began)) }

// guestLinkDown returns the time from the loss of the guest network's link until the guest has migrated live.
func guestLinkDown(r *testLab) time.Duration {
	g := r.Guest(100).On("n2").WithHA()
	r.awaitHealthReports()
	boot, l := g.MustRespond(waitTimeout).BootID, g.StartWriteVerifier()
	since := r.UnplugNetwork("n2", lab.Mgmt)
	var took time.Duration
	r.Eventually("guest 100 has left n2", waitTimeout, func() error {
		st, err := g.HA()
		if err == nil && (st.Node == "n2" || st.Status != "started") {
			err = fmt.Errorf("%s on %s: %s", st.Status, st.Node, st.Reason)
		}
		took = time.Since(since)
		return err
	})
	if now := g.MustRespond(waitTimeout).BootID; now != boot {
		r.t.Error("the guest was restarted")
	}
	l.MustProgress(waitTimeout)
	l.MustBeIntact()
	return took
}

func storageFails(r *testLab) time.Duration { return storageLost(r, openFails) }

// storageLost is the time from the loss of guest 100's storage on n2 until the guest's QEMU is started elsewhere.
func storageLost(r *testLab, mode lossMode) time.Duration {
	g := r.Guest(100).On("n2").WithHA()
	r.awaitHealthReports()
	l := g.StartWriteVerifier()
	since := time.Now()
	defer r.loseStorage("n2", mode)()
	took := g.AwaitRestart(since)
	g.MustRespond(waitTimeout)
	l.MustProgress(waitTimeout)
	l.MustBeIntact()
	return took
}

// lossMode is what happens when a file is opened on a lost storage.
type lossMode bool

const (
	openHangs lossMode = false
	openFails lossMode = true
)

// loseStorage mounts an unresponsive file system over the storage's directory on a node. Opening a file there hangs, or
// fails if the file system's connection is closed. Open files are unaffected. The returned function, or the end of the
// test, restores the storage.
func (r *testLab) loseStorage(node string, mode lossMode) (restore func()) {
	const dir = "/srv/nas"
	r.t.Helper()
	var f *os.File
	r.insideOf(node, func() (err error) {
		if f, err = os.OpenFile("/dev/fuse", os.O_RDWR, 0); err != nil {
			return err
		}
		return unix.Mount("lost", dir, "fuse", 0, fmt.Sprintf("fd=%d,rootmode=40000,user_id=0,group_id=0", f.Fd()))
	})
	restore = sync.OnceFunc(func() {
		_ = f.Close()
		r.insideOf(node, func() error { return unix.Unmount(dir, unix.MNT_DETACH) })
	})
	r.t.Cleanup(restore)
	if mode == openFails {
		_ = f.Close()
	}
	return restore
}

// blockPorts drops a node's traffic on some TCP ports in both directions. The returned function undoes that.
func (r *testLab) blockPorts(node, ports string) (restore func()) {
	r.t.Helper()
	r.Shell(node, `nft 'table inet path { chain out { type filter hook output priority 0;
		oifname != "lo" tcp dport { `+ports+` } drop; oifname != "lo" tcp sport { `+ports+` } drop; }; }'`)
	return func() { r.Shell(node, "nft delete table inet path") }
}

// losesPath disconnects only the node of an HA-managed guest from its storage, and expects the guest to run elsewhere.
// The old QEMU's pending writes must not arrive when the path returns.
func (g *guest) losesPath(ports string) {
	r := g.r
	r.t.Helper()
	r.awaitHealthReports()
	old, l := g.QEMU(), g.StartWriteVerifier()
	since, restore := time.Now(), r.blockPorts(old.node, ports)
	g.MustStartElsewhere(old.node, since)
	g.MustRespond(waitTimeout)
	l.MustProgress(waitTimeout)
	restore()
	r.AwaitHealthy()
	l.MustProgress(waitTimeout)
	l.MustBeIntact()
	g.AwaitExit(old)
}

// insideOf runs f on a thread in a node's mount namespace.
func (r *testLab) insideOf(node string, f func() error) {
	r.t.Helper()
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/mnt", r.initOf(node)))
	if err != nil {
		r.t.Fatal(err)
	}
	defer ns.Close()
	if err := sys.InNamespaces([]*os.File{ns}, f); err != nil {
		r.t.Fatalf("inside %s: %v", node, err)
	}
}

// monitoredGuest returns a guest with a guest agent and a health policy that resets it.
func (r *testLab) monitoredGuest() *guest {
	r.t.Helper()
	g := r.Guest(103)
	g.params = map[string]string{"agent": "1"}
	g.On("n2").WithHA()
	if err := r.API("n1").HASet(r.ctx(waitTimeout), g.id.SID(), api.Edit{
		Set: map[string]string{"reset-on": "panicked,silent"},
	}); err != nil {
		r.t.Fatal(err)
	}
	return g
}

// injectFault makes the guest fail, and returns the time until the HA worker has reset it.
func (g *guest) injectFault(request string) time.Duration {
	r := g.r
	boot := g.MustRespond(waitTimeout).BootID
	since := time.Now()
	conn, err := g.connect(labguest.HTTPPort, waitTimeout)
	if err != nil {
		r.t.Fatal(err)
	}
	defer conn.Close()
	if _, err := fmt.Fprintf(conn, "GET %s HTTP/1.0\r\n\r\n", request); err != nil { // a response may never come
		r.t.Fatal(err)
	}
	took := r.Logged("n2", agentUnit, since, "reset "+g.id.SID()).Sub(since)
	r.Eventually("the guest has rebooted", waitTimeout, func() error {
		st, err := g.Stats()
		if err == nil && st.BootID == boot {
			err = errors.New("it has not")
		}
		return err
	})
	return took
}

func measurePanicReset(r *testLab) time.Duration {
	return r.monitoredGuest().injectFault("/panic")
}

// AwaitRestart waits for a running QEMU of the guest that started after a fault, and returns the delay.
func (g *guest) AwaitRestart(fault time.Time) time.Duration {
	g.r.t.Helper()
	var found process
	g.r.Eventually(fmt.Sprintf("guest %d is restarted", g.id), waitTimeout, func() error {
		for _, p := range g.r.sampler.alive(g.id) {
			if !p.frozen && p.started.After(fault) {
				found = p
				return nil
			}
		}
		return fmt.Errorf("%v", g.Processes(fault))
	})
	took := found.started.Sub(fault)
	g.r.t.Logf("QEMU of guest %d started on %s %v after the fault", g.id, found.node, took.Round(time.Millisecond))
	return took
}

// waitOut sleeps for the duration of a fault, or for the time that must precede it.
func (r *testLab) waitOut(d time.Duration) { r.Throughout(d, "", nil) }
