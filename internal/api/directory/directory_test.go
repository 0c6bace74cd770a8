package directory

import (
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// serve runs a server that handles one connection, and counts it.
func serve(t *testing.T, connections *atomic.Int32, handle func(net.Conn)) (address string) {
	l := testutil.Value(net.Listen("tcp", "127.0.0.1:0"))(t)
	var wg sync.WaitGroup
	wg.Go(func() {
		if conn, err := l.Accept(); err == nil {
			defer conn.Close()
			connections.Add(1)
			handle(conn)
		}
	})
	t.Cleanup(func() { l.Close(); wg.Wait() })
	return l.Addr().String()
}

// The first server may have counted the attempt towards the account's lockout.
func TestABindWithoutAResponseIsNotRepeatedOnTheSecondServer(t *testing.T) {
	hangUp := func(conn net.Conn) { conn.Read(make([]byte, 1)) }
	login := func(t *testing.T, first func(net.Conn)) {
		var connections atomic.Int32
		d := access.Directory{
			Domain: "example.com", Mode: access.ModePlain,
			Servers: []string{serve(t, &connections, first), serve(t, &connections, hangUp)},
		}
		err := Client{}.Authenticate(t.Context(), d, "user", "secret")
		if err == nil || errors.Is(err, model.ErrUnavailable) || connections.Load() != 1 {
			t.Errorf("got %v after %d connections, want a failed login after one", err, connections.Load())
		}
	}
	t.Run("closed connection", func(t *testing.T) { login(t, hangUp) })
	t.Run("timeout", func(t *testing.T) {
		testutil.Slow(t, "waits for the timeout of a bind")
		login(t, func(conn net.Conn) { io.Copy(io.Discard, conn) })
	})
}
