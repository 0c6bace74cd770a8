//go:build room

package labtest

import (
	"errors"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"
)

// barrier is what keeps a QEMU that wakes after its guest was taken over from writing.
type barrier int

const (
	byLock    barrier = iota // the new one cannot open the image before the old one is dead
	byRefusal                // the storage refuses the node; nothing else does
	byGuard                  // the node's guard has frozen it; the storage would take what it writes
)

// hang stops the QEMUs of protected guests of a node while they write, and its agent, until others have taken the guests over. Then it wakes the old
// ones, which are in the middle of a write. They must fail or be dead, and every acknowledged record must be there.
func (r *room) hang(owner string, by barrier, guests ...*guest) {
	r.t.Helper()
	var old []process
	var ledgers []*ledger
	for _, g := range guests {
		old, ledgers = append(old, g.QEMU()), append(ledgers, g.Ledger())
		if by == byRefusal {
			r.spare(g.id)
		}
	}
	since := time.Now()
	for _, p := range old {
		r.stopped = append(r.stopped, p.pid)
		if err := syscall.Kill(p.pid, syscall.SIGSTOP); err != nil {
			r.t.Fatal(err)
		}
	}
	r.Signal(owner, agentUnit, syscall.SIGSTOP)
	for _, g := range guests {
		g.MustStartElsewhere(owner, since)
	}
	for _, p := range old {
		_ = syscall.Kill(p.pid, syscall.SIGCONT) // it may be dead
	}
	if by == byRefusal {
		for _, g := range guests {
			g.mustFailToWrite(owner)
		}
	}
	for i, g := range guests {
		g.MustAnswer(patience)
		ledgers[i].MustGoOn(patience)
	}
	r.Signal(owner, agentUnit, syscall.SIGCONT)
	r.stopped = nil
	r.AllWell()
	for i, g := range guests {
		g.MustBeRidOf(old[i])
		ledgers[i].MustBeWhole()
	}
}

// MustBeRidOf waits until a process of the guest has ended.
func (g *guest) MustBeRidOf(old process) {
	g.r.t.Helper()
	g.r.Eventually(fmt.Sprintf("nothing is left of guest %d on %s", g.id, old.node), patience, func() error {
		if ps := g.r.sampler.alive(g.id); slices.ContainsFunc(ps, func(p process) bool { return p.pid == old.pid }) {
			return fmt.Errorf("%v", ps)
		}
		return nil
	})
}

// mustFailToWrite waits until the QEMU that node still has of the guest stands still for an I/O error. Meanwhile the guard does not hold it.
func (g *guest) mustFailToWrite(node string) {
	r := g.r
	r.t.Helper()
	took := r.Eventually(fmt.Sprintf("the old QEMU of guest %d cannot write", g.id), patience, func() error {
		_ = g.cgroup(node).Thaw() // the guard may come to freeze it only now
		ctx := r.ctx(unanswered)  // and then it does not respond until the next thaw
		conn, err := g.monitor(ctx, node)
		if err != nil {
			return err
		}
		defer conn.Close()
		var s struct{ Status string }
		if err := conn.Execute(ctx, "query-status", nil, &s); err != nil {
			return err
		}
		if s.Status != "io-error" {
			return errors.New("it is " + s.Status)
		}
		return nil
	})
	r.Record("old QEMU refused", took)
}

func TestAHungOwnerThatWakesWritesNothingToAnImageThatHasAnotherOne(t *testing.T) {
	r := open(t)
	g := r.Guest(100).On("n2").Protected()
	r.hang("n2", byLock, g)
}
