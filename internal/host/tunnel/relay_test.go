package tunnel

import (
	"bytes"
	"io"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

// receiver is a running Receive, and the listener of its process.
type receiver struct {
	address string
	process net.Listener
	result  chan error
}

func startReceiver(t *testing.T, key string, n int) receiver {
	l := testutil.Value(net.Listen("tcp", "127.0.0.1:0"))(t)
	process := testutil.Value(net.Listen("unix", filepath.Join(t.TempDir(), "in")))(t)
	t.Cleanup(func() { _ = process.Close() })
	r := receiver{l.Addr().String(), process, make(chan error, 1)}
	go func() {
		r.result <- Receive(t.Context(), l, []byte(key), n,
			func() (net.Conn, error) { return net.Dial("unix", process.Addr().String()) })
	}()
	return r
}

// startSender runs Send over n connections to address, each wrapped by path. It returns its process's connections.
func startSender(
	t *testing.T, key, address string, n int, path func(net.Conn) net.Conn,
) (process []net.Conn, result chan error) {
	l := testutil.Value(net.Listen("unix", filepath.Join(t.TempDir(), "out")))(t)
	var remotes []net.Conn
	for range n {
		remotes = append(remotes, path(testutil.Value(net.Dial("tcp", address))(t)))
		conn := testutil.Value(net.Dial("unix", l.Addr().String()))(t)
		t.Cleanup(func() { _ = conn.Close() })
		process = append(process, conn)
	}
	result = make(chan error, 1)
	go func() { result <- Send(t.Context(), l, []byte(key), remotes) }()
	return process, result
}

func direct(c net.Conn) net.Conn { return c }

// editedConn passes each write through edit.
type editedConn struct {
	net.Conn
	edit func([]byte)
}

func (c editedConn) Write(b []byte) (int, error) {
	c.edit(b)
	return c.Conn.Write(b)
}

func TestRelaysDeliverEachConnectionEncrypted(t *testing.T) {
	sent := [][]byte{randomBytes(1, 32), randomBytes(2, maxRecord), randomBytes(3, 20*maxRecord+1)}
	r := startReceiver(t, "key", len(sent))
	conns, result := startSender(t, "key", r.address, len(sent), func(c net.Conn) net.Conn {
		return editedConn{c, func(b []byte) {
			if bytes.Contains(b, sent[0]) {
				t.Error("the network sees the data")
			}
		}}
	})
	got := make([][]byte, len(sent))
	var wg sync.WaitGroup
	for i, conn := range conns {
		wg.Go(func() {
			_, _ = conn.Write(sent[i]) // a failure shows as missing data
			_ = conn.Close()
		})
		wg.Go(func() {
			if in, err := r.process.Accept(); err == nil {
				got[i], _ = io.ReadAll(in)
				_ = in.Close()
			}
		})
	}
	testutil.Must(t, <-result)
	testutil.Must(t, <-r.result)
	wg.Wait()
	slices.SortFunc(got, func(a, b []byte) int { return len(a) - len(b) })
	if !slices.EqualFunc(got, sent, bytes.Equal) {
		t.Errorf("got other data, of %d, %d and %d bytes", len(got[0]), len(got[1]), len(got[2]))
	}
}

func TestARelayWaitsForThePeerThatHasItsKey(t *testing.T) {
	r := startReceiver(t, "key", 1)
	if _, result := startSender(t, "other", r.address, 1, direct); <-result == nil {
		t.Error("a sender with another key succeeded")
	}
	conns, _ := startSender(t, "key", r.address, 1, direct)
	testutil.Value(conns[0].Write([]byte("x")))(t)
	in := testutil.Value(r.process.Accept())(t)
	defer in.Close()
	testutil.Value(io.ReadFull(in, make([]byte, 1)))(t) // without waiting for more data
}

func TestDamageToOneConnectionEndsBothRelays(t *testing.T) {
	const damagedFrom = 8 << 10 // larger than any message of the handshake
	r := startReceiver(t, "key", 2)
	conns, result := startSender(t, "key", r.address, 2, func(c net.Conn) net.Conn {
		return editedConn{c, func(b []byte) {
			if len(b) > damagedFrom {
				b[damagedFrom]++
			}
		}}
	})
	for data := make([]byte, maxRecord); ; {
		if _, err := conns[0].Write(data); err != nil {
			break
		}
	}
	if sendErr, receiveErr := <-result, <-r.result; sendErr == nil || receiveErr == nil {
		t.Errorf("got %v and %v, want two errors", sendErr, receiveErr)
	}
	if _, err := conns[1].Write([]byte("x")); err == nil {
		t.Error("the idle connection is still open")
	}
}

func TestARepeatedRecordIsRejected(t *testing.T) {
	const size = 12345 // unlike any message of the handshake
	r := startReceiver(t, "key", 1)
	conns, _ := startSender(t, "key", r.address, 1, func(c net.Conn) net.Conn {
		return editedConn{c, func(b []byte) {
			if len(b) > size {
				_, _ = c.Write(b) // a failure shows as a missing error
			}
		}}
	})
	testutil.Value(conns[0].Write(make([]byte, size)))(t)
	testutil.Must(t, conns[0].Close())
	in := testutil.Value(r.process.Accept())(t)
	defer in.Close()
	if got, _ := io.ReadAll(in); len(got) != size || <-r.result == nil {
		t.Errorf("got %d bytes, want %d and an error", len(got), size)
	}
}
