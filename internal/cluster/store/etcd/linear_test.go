package etcd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/testutil"
)

// serveConfig makes a node serve clients from its store on a unix socket, which network faults do not affect.
type serveConfig struct {
	Socket string
	// LoseEach drops the response of one in this many commits, before it reaches the Writer.
	LoseEach int
	Seed     uint64
}

// serveStore serves clients until ctx is done.
func serveStore(ctx context.Context, wg *sync.WaitGroup, s *Server, v serveConfig) error {
	rng := rand.New(rand.NewPCG(v.Seed, 0))
	var mu sync.Mutex
	s.commit = func(ctx context.Context, t Attempt) (Outcome, error) {
		resp, err := s.Attempt(ctx, t)
		mu.Lock()
		lost := err == nil && rng.IntN(v.LoseEach) == 0
		mu.Unlock()
		if lost {
			<-ctx.Done()
			return Outcome{}, ctx.Err()
		}
		return resp, err
	}
	if err := os.Remove(v.Socket); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	var lc net.ListenConfig
	ln, err := lc.Listen(ctx, "unix", v.Socket)
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { _ = ln.Close() })
	wg.Go(func() {
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
			wg.Go(func() {
				defer stop()
				defer conn.Close()
				serveClient(ctx, s, conn)
			})
		}
	})
	return nil
}

func serveClient(ctx context.Context, s *Server, conn net.Conn) {
	in, out := json.NewDecoder(conn), json.NewEncoder(conn)
	for {
		var a opInput
		if in.Decode(&a) != nil || out.Encode(execute(ctx, s, a)) != nil {
			return
		}
	}
}

// execute performs an operation through the store's interface.
func execute(ctx context.Context, s store.Store, a opInput) opOutput {
	if a.Read {
		kv, err := s.Get(ctx, a.Key, store.Linearizable)
		if err != nil && !errors.Is(err, store.ErrNotFound) {
			return opOutput{Unknown: true}
		}
		return opOutput{Value: string(kv.Value), Revision: kv.ModRevision}
	}
	op := store.Put(a.Key, []byte(a.Value))
	if a.Value == "" {
		op = store.Delete(a.Key)
	}
	revision, err := s.Txn(ctx, store.Txn{If: []store.Cond{{Key: a.Key, Revision: a.Expect}}, Then: []store.Op{op}})
	switch {
	case err == nil:
		return opOutput{Revision: revision}
	case errors.Is(err, store.ErrConflict):
		return opOutput{Conflict: true}
	}
	return opOutput{Unknown: true}
}

// client works on all keys through one member at a time, and records its operations.
type client struct {
	number  int
	rng     *rand.Rand
	sockets []string
	began   time.Time
	conn    net.Conn
	known   map[string]int64 // the last revision seen, by key
	values  int
	seen    history
	tally   *tally
}

// tally counts the operations that make a history meaningful.
type tally struct{ writes, unknown atomic.Int64 }

// enough reports whether the history has a hundred writes and at least one unknown outcome.
func (t *tally) enough() bool { return t.writes.Load() >= 100 && t.unknown.Load() > 0 }

// responseTimeout is how long a client waits for a response. A running member responds within a second.
const responseTimeout = 1200 * time.Millisecond

// do performs one operation on a member.
func (c *client) do(a opInput) opOutput {
	call := time.Since(c.began).Nanoseconds()
	out, err := c.exchange(a)
	if err != nil {
		out = opOutput{Unknown: true}
		if c.conn != nil {
			_ = c.conn.Close()
			c.conn = nil
		}
	}
	c.seen = append(c.seen, porcupine.Operation{
		ClientId: c.number, Input: a, Output: out, Call: call, Return: time.Since(c.began).Nanoseconds(),
	})
	switch {
	case out.Unknown:
		c.tally.unknown.Add(1)
		return out
	case out.Conflict:
		return out
	case !a.Read:
		c.tally.writes.Add(1)
	}
	if c.known[a.Key] = out.Revision; !a.Read && a.Value == "" {
		c.known[a.Key] = 0
	}
	return out
}

func (c *client) exchange(a opInput) (out opOutput, err error) {
	if c.conn == nil {
		if c.conn, err = net.Dial("unix", c.sockets[c.rng.IntN(len(c.sockets))]); err != nil {
			c.conn = nil
			return out, err
		}
	}
	if err := c.conn.SetDeadline(time.Now().Add(responseTimeout)); err != nil {
		return out, err
	}
	if err := json.NewEncoder(c.conn).Encode(a); err != nil {
		return out, err
	}
	if c.rng.IntN(100) == 0 { // drop the response
		return out, net.ErrClosed
	}
	err = json.NewDecoder(c.conn).Decode(&out)
	return out, err
}

// work reads, writes, swaps and deletes until ctx is done, and occasionally switches to another member.
func (c *client) work(ctx context.Context, keys []string) {
	for ctx.Err() == nil {
		key := keys[c.rng.IntN(len(keys))]
		value := func() string { c.values++; return fmt.Sprintf("%d.%d", c.number, c.values) }
		switch x := c.rng.IntN(100); {
		case x < 40:
			c.do(opInput{Key: key, Read: true})
		case x < 70: // a put over the current value
			if at := c.do(opInput{Key: key, Read: true}); !at.Unknown {
				c.do(opInput{Key: key, Expect: at.Revision, Value: value()})
			}
		case x < 85: // a swap against the last revision seen
			c.do(opInput{Key: key, Expect: c.known[key], Value: value()})
		case x < 90:
			c.do(opInput{Key: key, Value: value()})
		case x < 95:
			if c.known[key] != 0 {
				c.do(opInput{Key: key, Expect: c.known[key]})
			}
		default:
			if c.conn != nil {
				_ = c.conn.Close()
				c.conn = nil
			}
		}
		pause := time.NewTimer(time.Duration(c.rng.IntN(6)) * time.Millisecond)
		<-pause.C
	}
}

// serve makes a node serve the clients.
func (r *netnsCluster) serve(t *testing.T, n *netnsNode, sockets string, seed uint64) {
	t.Helper()
	n.must(t, nodeCommand{Serve: &serveConfig{Socket: filepath.Join(sockets, n.cfg.Name), LoseEach: 40, Seed: seed}})
}

// unplug disconnects a node from both networks, or reconnects it.
func (r *netnsCluster) unplug(t *testing.T, n *netnsNode, out bool) {
	t.Helper()
	for k := range n.cfg.Addresses {
		link, err := r.switches.LinkByName(fmt.Sprintf("s%d%s", k+1, n.cfg.Name))
		if err == nil && out {
			err = r.switches.LinkSetDown(link)
		} else if err == nil {
			err = r.switches.LinkSetUp(link)
		}
		if err != nil {
			t.Fatalf("unplug %s: %v", n.cfg.Name, err)
		}
	}
}

// injectFault injects one fault and heals it. Half of all faults hit the leader.
func (r *netnsCluster) injectFault(t *testing.T, rng *rand.Rand, sockets string) string {
	t.Helper()
	i := rng.IntN(len(r.nodes))
	if answer, err := r.nodes[i].do(nodeCommand{}); err == nil && rng.IntN(2) == 0 {
		if lead := slices.IndexFunc(r.nodes, func(n *netnsNode) bool {
			return n.cfg.Name == answer.Leader
		}); lead >= 0 {
			i = lead
		}
	}
	n, other := r.nodes[i], r.nodes[(i+1)%len(r.nodes)]
	duration := time.Duration(100+rng.IntN(1700)) * time.Millisecond
	signal := func(n *netnsNode, s syscall.Signal) {
		if err := n.cmd.Process.Signal(s); err != nil {
			t.Fatalf("%v to %s: %v", s, n.cfg.Name, err)
		}
	}
	kind := rng.IntN(5)
	switch kind {
	case 0:
		n.kill()
		sleep(duration / 2)
		r.powerOn(t, n)
		n.must(t, nodeCommand{Start: &n.cfg})
		r.serve(t, n, sockets, rng.Uint64())
	case 1:
		signal(n, syscall.SIGSTOP)
		sleep(duration)
		signal(n, syscall.SIGCONT)
	case 2: // no quorum
		signal(n, syscall.SIGSTOP)
		signal(other, syscall.SIGSTOP)
		sleep(duration / 2)
		signal(other, syscall.SIGCONT)
		signal(n, syscall.SIGCONT)
	case 3:
		r.unplug(t, n, true)
		sleep(duration)
		r.unplug(t, n, false)
	default: // one member is partitioned and another is stopped
		r.unplug(t, n, true)
		signal(other, syscall.SIGSTOP)
		sleep(duration / 2)
		signal(other, syscall.SIGCONT)
		r.unplug(t, n, false)
	}
	return []string{"killed", "paused", "two paused", "cut", "cut, another paused"}[kind]
}

// historySeed replays a run's random choices, but not its timing.
const historySeed = "SAUH_ETCD_TEST_SEED"

func TestHistoryIsLinearizableUnderFaults(t *testing.T) {
	r := newNetnsCluster(t)
	seed, err := strconv.ParseUint(os.Getenv(historySeed), 10, 64)
	if err != nil {
		seed = testutil.Seed(t)
	}
	t.Logf("%s=%d", historySeed, seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	r.start(t)
	dir, err := os.MkdirTemp("", "linear") // a socket's path must be short
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	var sockets []string
	for _, n := range r.nodes {
		r.serve(t, n, dir, rng.Uint64())
		sockets = append(sockets, filepath.Join(dir, n.cfg.Name))
	}
	keys := []string{"h/a", "h/b", "h/c", "h/d"}
	began := time.Now()
	clients := make([]*client, 6)
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	var sum tally
	for i := range clients {
		clients[i] = &client{
			tally: &sum, number: i, rng: rand.New(rand.NewPCG(seed, uint64(i+1))), sockets: sockets, began: began,
			known: map[string]int64{},
		}
		wg.Go(func() { clients[i].work(ctx, keys) })
	}
	faults := map[string]int{}
	// A slow machine performs fewer operations, so the test runs longer there.
	for since := time.Since(began); since < 9*time.Second ||
		!sum.enough() && since < 5*time.Minute; since = time.Since(began) {
		sleep(time.Duration(rng.IntN(300)) * time.Millisecond)
		faults[r.injectFault(t, rng, dir)]++
	}
	cancel()
	wg.Wait()
	for _, key := range keys {
		testutil.Eventually(t, "a read of "+key, func() bool {
			return !clients[0].do(opInput{Key: key, Read: true}).Unknown
		})
	}
	var h history
	for _, c := range clients {
		if c.conn != nil {
			_ = c.conn.Close()
		}
		h = append(h, c.seen...)
	}
	writes, unknown := h.counts()
	t.Logf("%d operations, %d writes committed, %d of unknown outcome; faults: %v", len(h), writes, unknown, faults)
	if !sum.enough() {
		t.Errorf("too few operations for a meaningful check")
	}
	if got := h.check(); got != porcupine.Ok {
		t.Errorf("the history is %s", got)
	}
	if got := h.withStaleRead(t).check(); got != porcupine.Illegal {
		t.Errorf("with a planted stale read, the history is %s", got)
	}
}

// counts returns the numbers of committed writes and of unknown outcomes.
func (h history) counts() (writes, unknown int) {
	for _, op := range h {
		in, out := op.Input.(opInput), op.Output.(opOutput)
		switch {
		case out.Unknown:
			unknown++
		case !in.Read && !out.Conflict:
			writes++
		}
	}
	return writes, unknown
}

// withStaleRead returns the history with its last read changed to the first value of that key.
func (h history) withStaleRead(t *testing.T) history {
	t.Helper()
	s := slices.Clone(h)
	slices.SortFunc(s, func(a, b porcupine.Operation) int { return int(a.Call - b.Call) })
	last := len(s) - 1
	key, found := s[last].Input.(opInput).Key, s[last].Output.(opOutput)
	for _, op := range s {
		in, out := op.Input.(opInput), op.Output.(opOutput)
		if in.Key == key && !in.Read && in.Value != "" && !out.Unknown && !out.Conflict &&
			out.Revision != found.Revision {
			s[last].Output = opOutput{Value: in.Value, Revision: out.Revision}
			return s
		}
	}
	t.Fatalf("nothing was written to %s", key)
	return nil
}
