//go:build lab

package labtest

import (
	"errors"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"
)

// barrier is what prevents writes by a QEMU that resumes after its guest was recovered elsewhere.
type barrier int

const (
	byLock      barrier = iota // the new process cannot open the image until the old one is dead
	byBlocklist                // only the storage's blocklist
	byGuard                    // the node's self-fencing daemon has frozen it; the storage would accept its writes
)

// hang stops a node's agent and the QEMUs of its writing HA guests until the guests are recovered elsewhere. It then
// resumes the old processes in the middle of a write. They must fail or be dead, and no acknowledged record may be
// lost.
func (r *testLab) hang(owner string, by barrier, guests ...*guest) {
	r.t.Helper()
	var old []process
	var ledgers []*writeVerifier
	for _, g := range guests {
		old, ledgers = append(old, g.QEMU()), append(ledgers, g.StartWriteVerifier())
		if by == byBlocklist {
			r.exempt(g.id)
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
	if by == byBlocklist {
		for _, g := range guests {
			g.mustFailToWrite(owner)
		}
	}
	for i, g := range guests {
		g.MustRespond(waitTimeout)
		ledgers[i].MustProgress(waitTimeout)
	}
	r.Signal(owner, agentUnit, syscall.SIGCONT)
	r.stopped = nil
	r.AwaitHealthy()
	for i, g := range guests {
		g.AwaitExit(old[i])
		ledgers[i].MustBeIntact()
	}
}

// AwaitExit waits until a process of the guest has exited.
func (g *guest) AwaitExit(old process) {
	g.r.t.Helper()
	g.r.Eventually(fmt.Sprintf("guest %d is cleaned up on %s", g.id, old.node), waitTimeout, func() error {
		if ps := g.r.sampler.alive(g.id); slices.ContainsFunc(ps, func(p process) bool { return p.pid == old.pid }) {
			return fmt.Errorf("%v", ps)
		}
		return nil
	})
}

// mustFailToWrite waits until the guest's old QEMU on node pauses on an I/O error. It keeps that process thawed
// meanwhile.
func (g *guest) mustFailToWrite(node string) {
	r := g.r
	r.t.Helper()
	took := r.Eventually(fmt.Sprintf("the old QEMU of guest %d cannot write", g.id), waitTimeout, func() error {
		_ = g.cgroup(node).Thaw()    // the guard may have frozen it only now
		ctx := r.ctx(connectTimeout) // and then it does not respond until the next thaw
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

func TestResumedOwnerCannotWriteAfterRecovery(t *testing.T) {
	r := open(t)
	g := r.Guest(100).On("n2").WithHA()
	r.hang("n2", byLock, g)
}
