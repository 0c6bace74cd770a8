package tunnel

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/testutil"
)

// process is a tunneled process's view of its stream.
type process struct {
	*io.PipeReader
	*io.PipeWriter
}

func (p process) Close() error { return errors.Join(p.PipeReader.Close(), p.PipeWriter.Close()) }

func (p process) CloseWrite() error { return p.PipeWriter.Close() }

// local returns a process and the socket of its tunnel end.
func local() (outside, inside process) {
	r1, w1 := io.Pipe()
	r2, w2 := io.Pipe()
	return process{r1, w2}, process{r2, w1}
}

// fakeNetwork is the network between the tunnel's ends, and the listener of the accepting one.
type fakeNetwork struct {
	conns  chan net.Conn
	closed chan struct{}

	mu   sync.Mutex
	dead bool // drops everything silently
	all  []*fakeConn
}

func newFakeNetwork() *fakeNetwork {
	return &fakeNetwork{conns: make(chan net.Conn), closed: make(chan struct{})}
}

// fakeConn is one connection with packets in flight, which are lost when the network fails.
type fakeConn struct {
	net.Conn
	packets   chan []byte
	dead      chan struct{}
	once      sync.Once
	closed    chan struct{}
	maxPacket int // a larger packet and all later ones are lost; 0 for no limit
	lossy     bool
}

func newFakeConn(c net.Conn, dead chan struct{}) *fakeConn {
	w := &fakeConn{Conn: c, packets: make(chan []byte, 16), dead: dead, closed: make(chan struct{})}
	go w.forward()
	return w
}

func (w *fakeConn) forward() {
	defer w.Conn.Close()
	for {
		select {
		case b := <-w.packets:
			if w.maxPacket > 0 && len(b) > w.maxPacket {
				w.lossy = true
			}
			if w.lossy {
				continue
			}
			if w.sever() {
				<-w.closed
				return
			}
			if _, err := w.Conn.Write(b); err != nil {
				return
			}
		case <-w.closed:
			if len(w.packets) == 0 {
				return
			}
		}
	}
}

func (w *fakeConn) sever() bool {
	select {
	case <-w.dead:
		return true
	default:
		return false
	}
}

func (w *fakeConn) Write(b []byte) (int, error) {
	select {
	case w.packets <- bytes.Clone(b):
		return len(b), nil
	case <-w.closed:
		return 0, net.ErrClosed
	}
}

// SetWriteDeadline does not affect data in flight, as in a kernel.
func (w *fakeConn) SetWriteDeadline(time.Time) error { return nil }

func (w *fakeConn) Close() error {
	w.once.Do(func() { close(w.closed) })
	return w.SetReadDeadline(time.Unix(1, 0)) // interrupts the reader; written data is still sent
}

func (c *fakeNetwork) dial(ctx context.Context, _ int) (net.Conn, error) {
	a, b := net.Pipe()
	dead := make(chan struct{})
	near, far := newFakeConn(a, dead), newFakeConn(b, dead)
	c.mu.Lock()
	gone := c.dead
	c.all = append(c.all, near)
	c.mu.Unlock()
	if !gone {
		select {
		case c.conns <- far:
			return near, nil
		case <-c.closed:
			return nil, errors.Join(errGone, near.Close(), far.Close())
		case <-ctx.Done():
		}
	}
	<-ctx.Done()
	return nil, errors.Join(ctx.Err(), near.Close(), far.Close())
}

// partition fails all connections, including new ones, until repair. If broken is set, they return errors; otherwise
// they drop data silently.
func (c *fakeNetwork) partition(broken bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.dead = true
	for _, w := range c.all {
		close(w.dead)
		if broken {
			_ = w.Conn.Close()
		}
	}
	c.all = nil
}

func (c *fakeNetwork) repair() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.dead = false
}

func (c *fakeNetwork) Accept() (net.Conn, error) {
	select {
	case conn := <-c.conns:
		return conn, nil
	case <-c.closed:
		return nil, net.ErrClosed
	}
}

func (c *fakeNetwork) Close() error   { close(c.closed); return nil }
func (c *fakeNetwork) Addr() net.Addr { return nil }

// tunnelPair is a pair of processes with a tunnel between them.
type tunnelPair struct {
	*fakeNetwork
	near, far process
	ends      sync.WaitGroup
	errs      [2]error
}

func newTunnelPair(ctx context.Context, keys ...string) *tunnelPair {
	j := &tunnelPair{fakeNetwork: newFakeNetwork()}
	var a, b process
	j.near, a = local()
	j.far, b = local()
	j.ends.Go(func() { j.errs[0] = connect(ctx, a, []byte(keys[0]), j.dial) })
	j.ends.Go(func() { j.errs[1] = Accept(ctx, b, []byte(keys[len(keys)-1]), []net.Listener{j.fakeNetwork}) })
	return j
}

func randomBytes(seed uint64, n int) []byte {
	b := make([]byte, n)
	r := rand.NewChaCha8([32]byte{byte(seed)})
	_, _ = r.Read(b)
	return b
}

// write sends b in pieces of any size, with pauses, and closes.
func write(p process, b []byte, r *rand.Rand) {
	for len(b) > 0 {
		n := min(len(b), 1+r.IntN(100_000))
		if _, err := p.Write(b[:n]); err != nil {
			return
		}
		b = b[n:]
		time.Sleep(time.Duration(r.IntN(20)) * time.Millisecond)
	}
	_ = p.CloseWrite()
}

func TestBytesArriveOnceAndInOrderDespiteFailures(t *testing.T) {
	t.Run("two seeds", func(t *testing.T) { breakAtRandom(t, 0, 2) })
	t.Run("more seeds", func(t *testing.T) {
		testutil.Slow(t, "sends 5 MiB through TLS for each seed")
		breakAtRandom(t, 2, 15)
	})
}

// breakAtRandom sends data both ways while the network breaks, once for each seed from first up to end.
func breakAtRandom(t *testing.T, first, end uint64) {
	for seed := first; seed < end; seed++ {
		synctest.Test(t, func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 0))
			j := newTunnelPair(t.Context(), "key")
			there, back := randomBytes(seed, 4<<20), randomBytes(seed+1, 1<<20)
			var work sync.WaitGroup
			work.Go(func() { write(j.near, there, rand.New(rand.NewPCG(seed, 1))) })
			work.Go(func() { write(j.far, back, rand.New(rand.NewPCG(seed, 2))) })
			done := make(chan struct{})
			work.Go(func() {
				for {
					select {
					case <-done:
						return
					case <-time.After(time.Duration(r.IntN(2000)) * time.Millisecond):
						j.partition(r.IntN(2) == 0)
						time.Sleep(time.Duration(r.IntN(3000)) * time.Millisecond)
						j.repair()
					}
				}
			})
			var got [2][]byte
			var reading sync.WaitGroup
			reading.Go(func() { got[0], _ = io.ReadAll(j.far) })
			reading.Go(func() { got[1], _ = io.ReadAll(j.near) })
			reading.Wait()
			j.ends.Wait()
			close(done)
			work.Wait()
			if j.errs[0] != nil && j.errs[1] != nil {
				t.Errorf("seed %d: %v, %v", seed, j.errs[0], j.errs[1])
			}
			if !bytes.Equal(got[0], there) || !bytes.Equal(got[1], back) {
				t.Errorf("seed %d: %d of %d and %d of %d bytes arrived, or the data differs",
					seed, len(got[0]), len(there), len(got[1]), len(back))
			}
		})
	}
}

func TestNetworkOutageOnlyPausesStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := newTunnelPair(t.Context(), "key")
		echo := func() time.Duration {
			start := time.Now()
			if _, err := j.near.Write([]byte("?")); err != nil {
				t.Fatal(err)
			}
			if _, err := io.ReadFull(j.far, make([]byte, 1)); err != nil {
				t.Fatal(err)
			}
			return time.Since(start)
		}
		echo()
		if d := echo(); d > 0 {
			t.Errorf("a byte took %v", d)
		}
		time.Sleep(5 * Timeout) // an idle stream is not a failure
		j.partition(false)
		time.AfterFunc(20*time.Second, j.repair)
		if d := echo(); d < 20*time.Second || d > 20*time.Second+connectTimeout+retryDelay {
			t.Errorf("after an outage of 20 s a byte took %v", d)
		}
		_ = j.near.Close()
		_ = j.far.Close()
		j.ends.Wait()
		if err := errors.Join(j.errs[:]...); err != nil {
			t.Error(err)
		}
	})
}

func TestLongOutageEndsStreamAtBothEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := newTunnelPair(t.Context(), "key")
		if _, err := j.near.Write([]byte("?")); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(j.far, make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
		start := time.Now()
		j.partition(false)
		for _, p := range []process{j.near, j.far} {
			if n, err := p.Read(make([]byte, 1)); n != 0 || err == nil {
				t.Errorf("read %d bytes, %v", n, err)
			}
		}
		if d := time.Since(start); d < Timeout || d > Timeout+idleTimeout+connectTimeout {
			t.Errorf("both ends failed after %v", d)
		}
		j.ends.Wait()
		if !errors.Is(j.errs[0], ErrLost) || !errors.Is(j.errs[1], ErrLost) {
			t.Error(j.errs)
		}
	})
}

// A network can be bad enough to connect and carry nothing.
func TestNetworkThatConnectsButDropsDataIsAbandoned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		good := newFakeNetwork()
		near, a := local()
		far, b := local()
		var ends sync.WaitGroup
		var tried []int
		ends.Go(func() {
			_ = connect(t.Context(), a, []byte("key"), func(ctx context.Context, first int) (net.Conn, error) {
				tried = append(tried, first)
				c, err := good.dial(ctx, first)
				if err == nil && first%2 == 0 {
					w := c.(*fakeConn)
					w.maxPacket = 2000 // enough for the handshake
				}
				return c, err
			})
		})
		ends.Go(func() { _ = Accept(t.Context(), b, []byte("key"), []net.Listener{good}) })
		sent := randomBytes(1, 1<<20)
		go func() {
			_, _ = near.Write(sent)
			_ = near.CloseWrite()
		}()
		start := time.Now()
		got, _ := io.ReadAll(far)
		if !bytes.Equal(got, sent) || time.Since(start) > 10*time.Second {
			t.Errorf("%d bytes arrived in %v, over the networks %v", len(got), time.Since(start), tried)
		}
		_ = far.Close()
		_ = near.Close()
		ends.Wait()
	})
}

func TestPeerWithoutKeyIsRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := newTunnelPair(t.Context(), "key", "another key")
		go func() { _, _ = j.near.Write([]byte("secret")) }()
		if b, _ := io.ReadAll(j.far); len(b) > 0 {
			t.Errorf("%q came", b)
		}
		j.ends.Wait()
		if !errors.Is(j.errs[0], ErrLost) {
			t.Error(j.errs)
		}
	})
}

// A loss must never look like a normal end of the stream.
func TestRefusedConnectionsEndStreamAtOnce(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l.Close()
	outside, inside := local()
	if err := Connect(t.Context(), inside, []byte("key"), []string{l.Addr().String()}); !errors.Is(err, ErrLost) {
		t.Error(err)
	}
	if _, err := outside.Read(make([]byte, 1)); err == nil {
		t.Error("the process got no error")
	}
}
