package qemumigrate

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/mem"
	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qmp"
)

// stallingLink is the network between a source and its target. After some bytes it stops forwarding, and keeps the
// connections open.
type stallingLink struct {
	Peer
	l    net.Listener
	left *atomic.Int64
	end  <-chan struct{}
}

func newStallingLink(t *testing.T, p Peer, bytes int64) stallingLink {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	w := stallingLink{p, l, new(atomic.Int64), t.Context().Done()}
	w.left.Store(bytes)
	return w
}

func (w stallingLink) Prepare(ctx context.Context, r PrepareRequest) (PrepareResponse, error) {
	reply, err := w.Peer.Prepare(ctx, r)
	if err != nil {
		return reply, err
	}
	go w.serve(net.JoinHostPort(reply.Host, reply.Port))
	_, reply.Port, err = net.SplitHostPort(w.l.Addr().String())
	return reply, err
}

func (w stallingLink) serve(target string) {
	for {
		near, err := w.l.Accept()
		if err != nil {
			return
		}
		far, err := net.Dial("tcp", target)
		if err != nil {
			_ = near.Close()
			continue
		}
		go w.carry(far, near)
		go w.carry(near, far)
	}
}

func (w stallingLink) carry(to, from net.Conn) {
	b := make([]byte, 4096)
	for {
		n, err := from.Read(b)
		if w.left.Add(-int64(n)) < 0 {
			<-w.end
			err = net.ErrClosed
		}
		if err == nil {
			_, err = to.Write(b[:n])
		}
		if err != nil {
			_, _ = to.Close(), from.Close()
			return
		}
	}
}

// fill gives the guests of r 40 MiB of memory that is not empty.
func (r *realFixture) fill() {
	r.t.Helper()
	r.memory = filepath.Join(r.dir, "memory")
	f, err := os.Create(r.memory)
	if err != nil {
		r.t.Fatal(err)
	}
	defer f.Close()
	if _, err := io.CopyN(f, rand.Reader, 40<<20); err != nil {
		r.t.Fatal(err)
	}
}

// In the switchover, the guest is paused and QEMU does not respond. A target that becomes unresponsive at that point
// must not keep the guest paused.
func TestRealQEMUResumesIfTargetHangsInSwitchover(t *testing.T) {
	testutil.Slow(t, "waits for migration timeouts of a real QEMU")
	for name, s := range map[string]migrate.Stream{
		"unencrypted": {}, "encrypted": migrate.Defaults().Stream, "relay": {Secure: true, Relay: true, Channels: 2},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRealFixture(t)
			r.fill()
			a, d := r.pair(t)
			// QEMU sends half a megabyte before it starts the switchover.
			d.Peer, d.Config.Stream = newStallingLink(t, d.Peer, 4<<20), s
			d.Config.Bandwidth, d.Config.Downtime = 5<<20, time.Minute
			ended := make(chan error, 1)
			go func() { ended <- Source(t.Context(), d, Request{VMID: guest, Target: nodeB, Task: "UPID:1"}) }()
			select {
			case err := <-ended:
				if err == nil {
					t.Error("the guest migrated")
				}
				t.Logf("%v\n%s", err, r.log())
			case <-time.After(time.Minute):
				t.Fatal("the guest stays paused")
			}
			if s := status(t, a); s != "running" {
				t.Errorf("the source is %s", s)
			}
		})
	}
}

// The agent (the per-node daemon) dies in the switchover. QEMU accepts no new QMP client then, so the restarted agent
// must free it without QMP.
func TestRealQEMUResumesIfAgentDiesAndTargetHangsInSwitchover(t *testing.T) {
	testutil.Slow(t, "waits for migration timeouts of a real QEMU")
	r := newRealFixture(t)
	r.fill()
	a, d := r.pair(t)
	w := newStallingLink(t, d.Peer, 4<<20)
	stopping, kill := context.WithCancel(t.Context())
	d.Peer, d.Stopping = w, stopping
	d.Config.Bandwidth, d.Config.Downtime, d.Config.SwitchoverLimit = 5<<20, time.Minute, time.Minute
	ended := make(chan error, 1)
	go func() { ended <- Source(t.Context(), d, Request{VMID: guest, Target: nodeB, Task: "UPID:1"}) }()
	testutil.Eventually(t, "the target and QEMU are unresponsive", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := monitor{a.conn}.status(ctx)
		return w.left.Load() < 0 && errors.Is(err, context.DeadlineExceeded)
	})
	kill()
	if err := <-ended; !errors.Is(err, ErrAbandoned) {
		t.Fatalf("got %v", err)
	}
	_ = a.conn.Close()

	next := TargetDeps{Deps: d.Deps, BreakConnections: func(_ model.VMID, peers []netip.AddrPort) error {
		p, err := sys.OpenPidFD(a.cmd.Process.Pid)
		if err != nil {
			return err
		}
		defer p.Close()
		n, err := p.BreakConnections(a.cmd.Process.Pid, peers)
		t.Logf("%d connections to %v are broken, %v", n, peers, err)
		return err
	}}
	next.Claims = &Claims{}
	next.Find = func(ctx context.Context, _ model.VMID) (QEMU, error) {
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		conn, err := qmp.Dial(ctx, a.socket)
		if err != nil {
			t.Log(err)
			return nil, model.Errorf(model.ErrUnavailable, "QEMU does not answer: %v", err)
		}
		a.conn = conn
		return a, nil
	}
	in := NewTarget(next)
	defer in.Close()
	began := time.Now()
	v, err := in.Recover(t.Context(), guest)
	if err != nil || v != migrate.VerdictHere {
		t.Errorf("the verdict is %q, %v\n%s", v, err, r.log())
	}
	if s := status(t, a); s != "running" {
		t.Errorf("the source is %s", s)
	}
	t.Logf("the guest resumed %s after the next agent started\n%s", time.Since(began), r.log())
}

// The connections are broken only if QEMU may resume: on the guest's owner, after the abort.
func TestBlockedSourceIsFreedOnlyIfItOwnsTheGuest(t *testing.T) {
	for name, c := range map[string]struct {
		file   string // the node whose path has the configuration
		back   bool   // the configuration has left and returned
		intent bool
		freed  bool
	}{
		"the migration was in progress":    {file: nodeA, intent: true, freed: true},
		"it was already aborted":           {file: nodeA, freed: true},
		"the target owns the guest":        {file: nodeB},
		"the guest migrated away and back": {file: nodeA, back: true},
	} {
		t.Run(name, func(t *testing.T) {
			s := mem.New().Open(nodeA)
			write := func(key string, v any) int64 {
				b, err := json.Marshal(v)
				if err != nil {
					t.Fatal(err)
				}
				rev, err := s.Txn(t.Context(), store.Txn{
					If: []store.Cond{{Key: key}}, Then: []store.Op{store.Put(key, b)},
				})
				if err != nil {
					t.Fatal(err)
				}
				return rev
			}
			if !c.back {
				write(model.GuestConfigKey(c.file, guest), "name: probe\n")
			}
			n := LocalState{Role: migrate.RoleSource, Task: "UPID:1", Peers: []string{"127.0.0.1:7"}}
			n.IntentRevision = write(intentKey(guest), model.Intent{
				VMID: guest, Source: nodeA, Target: nodeB, Task: n.Task,
			})
			states, freed := &memStates{}, false
			d := TargetDeps{Node: nodeA, Store: s, States: states, BreakConnections: func(
				model.VMID, []netip.AddrPort,
			) error {
				freed = true
				return nil
			}}
			if !c.intent {
				if err := d.deleteIntent(t.Context(), guest, n.IntentRevision); err != nil {
					t.Fatal(err)
				}
			}
			if c.back {
				write(model.GuestConfigKey(c.file, guest), "name: probe\n")
			}
			if err := states.Save(guest, n); err != nil {
				t.Fatal(err)
			}
			got, err := d.unblock(t.Context(), guest)
			if err != nil || got != c.freed || freed != c.freed {
				t.Errorf("freed %v, connections broken %v, %v; want %v", got, freed, err, c.freed)
			}
			if _, err := s.Get(t.Context(), intentKey(guest), store.Linearizable); !errors.Is(err, store.ErrNotFound) {
				t.Errorf("the intent remains: %v", err)
			}
		})
	}
}
