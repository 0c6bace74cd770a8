//go:build room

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

func TestAGuestThatPanickedIsResetByPolicy(t *testing.T) { panicked(open(t)) }

func TestAGuestWhoseNetworkIsLostMovesLive(t *testing.T) { guestLinkDown(open(t)) }

func TestAGuestIsStartedElsewhereWhenItsNodeHasLostTheStorage(t *testing.T) { storageFails(open(t)) }

// tellsLoss is longer than a node's lease must have been valid until it tells what it lost.
const tellsLoss = 20 * time.Second

// awaitHealthReports returns when the nodes have been healthy for long enough to report a loss at once.
func (r *room) awaitHealthReports() { r.waitOut(tellsLoss - time.Since(r.began)) }

// guestLinkDown is the time from the loss of the cable that guests use until the guest runs elsewhere, with its memory.
func guestLinkDown(r *room) time.Duration {
	g := r.Guest(100).On("n2").Protected()
	r.awaitHealthReports()
	boot, l := g.MustAnswer(patience).BootID, g.Ledger()
	since := r.CutNetwork("n2", lab.Mgmt)
	var took time.Duration
	r.Eventually("guest 100 has left n2", patience, func() error {
		st, err := g.HA()
		if err == nil && (st.Node == "n2" || st.Status != "started") {
			err = fmt.Errorf("%s on %s: %s", st.Status, st.Node, st.Reason)
		}
		took = time.Since(since)
		return err
	})
	if now := g.MustAnswer(patience).BootID; now != boot {
		r.t.Error("the guest was restarted")
	}
	l.MustGoOn(patience)
	l.MustBeWhole()
	return took
}

func storageFails(r *room) time.Duration { return storageLost(r, fails) }

// storageLost is the time from the loss of guest 100's storage on n2 until the guest's QEMU is started elsewhere.
func storageLost(r *room, how loss) time.Duration {
	g := r.Guest(100).On("n2").Protected()
	r.awaitHealthReports()
	l := g.Ledger()
	since := time.Now()
	defer r.loseStorage("n2", how)()
	took := g.StartedAgain(since)
	g.MustAnswer(patience)
	l.MustGoOn(patience)
	l.MustBeWhole()
	return took
}

// loss is what comes of opening a file on a storage that is lost.
type loss bool

const (
	hangs loss = false
	fails loss = true
)

// loseStorage puts a file system of which nobody answers over the directory of the storage on a node: what is opened there hangs, or
// fails once nobody could answer any more. Files that are open stay so. The function that it returns gives the storage back; the end of the test does too.
func (r *room) loseStorage(node string, how loss) (back func()) {
	const dir = "/srv/nas"
	r.t.Helper()
	var f *os.File
	r.insideOf(node, func() (err error) {
		if f, err = os.OpenFile("/dev/fuse", os.O_RDWR, 0); err != nil {
			return err
		}
		return unix.Mount("lost", dir, "fuse", 0, fmt.Sprintf("fd=%d,rootmode=40000,user_id=0,group_id=0", f.Fd()))
	})
	back = sync.OnceFunc(func() {
		_ = f.Close()
		r.insideOf(node, func() error { return unix.Unmount(dir, unix.MNT_DETACH) })
	})
	r.t.Cleanup(back)
	if how == fails {
		_ = f.Close()
	}
	return back
}

// cutPath has a node lose all that it and others say to one another at some TCP ports, and nothing else. The function that it returns undoes that.
func (r *room) cutPath(node, ports string) (back func()) {
	r.t.Helper()
	r.Shell(node, `nft 'table inet path { chain out { type filter hook output priority 0;
		oifname != "lo" tcp dport { `+ports+` } drop; oifname != "lo" tcp sport { `+ports+` } drop; }; }'`)
	return func() { r.Shell(node, "nft delete table inet path") }
}

// losesPath has a protected guest's node alone lose the way to its storage, and wants it to run elsewhere. What the old QEMU was writing must not arrive
// when the way is there again.
func (g *guest) losesPath(ports string) {
	r := g.r
	r.t.Helper()
	r.awaitHealthReports()
	old, l := g.QEMU(), g.Ledger()
	since, back := time.Now(), r.cutPath(old.node, ports)
	g.MustStartElsewhere(old.node, since)
	g.MustAnswer(patience)
	l.MustGoOn(patience)
	back()
	r.AllWell()
	l.MustGoOn(patience)
	l.MustBeWhole()
	g.MustBeRidOf(old)
}

// insideOf runs f on a thread that sees the files of a node.
func (r *room) insideOf(node string, f func() error) {
	r.t.Helper()
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/mnt", r.initOf(node)))
	if err != nil {
		r.t.Fatal(err)
	}
	defer ns.Close()
	if err := sys.InNamespaces([]*os.File{ns}, f); err != nil {
		r.t.Fatalf("inside of %s: %v", node, err)
	}
}

// sick is a guest with a guest agent and the policy to reset it.
func (r *room) sick() *guest {
	r.t.Helper()
	g := r.Guest(103)
	g.params = map[string]string{"agent": "1"}
	g.On("n2").Protected()
	if err := r.API("n1").HASet(r.ctx(patience), g.id.SID(), api.Edit{Set: map[string]string{"reset-on": "panicked,silent"}}); err != nil {
		r.t.Fatal(err)
	}
	return g
}

// fallIll asks the guest for an illness and returns how long after the worker has reset it.
func (g *guest) fallIll(request string) time.Duration {
	r := g.r
	boot := g.MustAnswer(patience).BootID
	since := time.Now()
	conn, err := g.connect(labguest.HTTPPort, patience)
	if err != nil {
		r.t.Fatal(err)
	}
	defer conn.Close()
	if _, err := fmt.Fprintf(conn, "GET %s HTTP/1.0\r\n\r\n", request); err != nil { // a response may never come
		r.t.Fatal(err)
	}
	took := r.Logged("n2", agentUnit, since, "reset "+g.id.SID()).Sub(since)
	r.Eventually("the guest has booted again", patience, func() error {
		st, err := g.Stats()
		if err == nil && st.BootID == boot {
			err = errors.New("it has not")
		}
		return err
	})
	return took
}

func panicked(r *room) time.Duration {
	return r.sick().fallIll("/panic")
}

// StartedAgain waits for a QEMU of the guest that was started after a fault and runs, and returns how long after.
func (g *guest) StartedAgain(fault time.Time) time.Duration {
	g.r.t.Helper()
	var found process
	g.r.Eventually(fmt.Sprintf("guest %d is started again", g.id), patience, func() error {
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

// waitOut lets time pass that a fault needs, or needs before it.
func (r *room) waitOut(d time.Duration) { r.Throughout(d, "", nil) }
