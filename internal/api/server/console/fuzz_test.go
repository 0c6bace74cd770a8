package console

import (
	"bytes"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"
)

// frame builds a WebSocket frame as a client sends it.
func frame(first byte, payload []byte) []byte {
	mask := [4]byte{1, 2, 3, 4}
	out := []byte{first, 0x80 | 127, 0, 0, 0, 0, 0, 0, byte(len(payload) >> 8), byte(len(payload))}
	out = append(out, mask[:]...)
	for i, b := range payload {
		out = append(out, b^mask[i%4])
	}
	return out
}

// Whatever follows the upgrade, the guest receives only the payload of complete frames, and the connection is closed.
func FuzzFrames(f *testing.F) {
	const binary, text, last, ping = 2, 1, 0x80, 9
	f.Add([]byte("ls\r"), frame(last|ping, []byte("x")))
	f.Add([]byte{}, []byte{last | binary, 0x80 | 127, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff})
	f.Add([]byte("x"), frame(last|8, []byte{3}))
	f.Add([]byte("x"), append(frame(text, []byte("y")), frame(last, []byte("z"))...))
	f.Add([]byte("x"), []byte{last | 0x40 | text, 1, 'y'})
	type heard struct {
		typed []byte
		err   error
	}
	got := make(chan heard)
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		client, err := accept(w, r, 30*time.Second)
		if err != nil {
			got <- heard{nil, err}
			return
		}
		typed, err := io.ReadAll(client)
		_ = client.ws.CloseNow()
		got <- heard{typed, err}
	}))
	f.Cleanup(srv.Close)
	f.Fuzz(func(t *testing.T, payload, raw []byte) {
		if len(payload) > 0xffff {
			t.Skip("the payload exceeds one frame")
		}
		conn, err := net.Dial("tcp", srv.Listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(time.Minute))
		request := "GET / HTTP/1.1\r\nHost: n1\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n" +
			"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: MDEyMzQ1Njc4OWFiY2RlZg==\r\n\r\n"
		// These fail if the server has closed the connection first. Its result must be received even then, or the next
		// input would get it.
		_, _ = conn.Write(append(append([]byte(request), frame(last|binary, payload)...), raw...))
		_ = conn.(*net.TCPConn).CloseWrite()
		select {
		case h := <-got:
			if !bytes.HasPrefix(h.typed, payload) || len(h.typed) > len(payload)+len(raw) || h.err == nil {
				t.Errorf("%q and %q become %q, %v", payload, raw, h.typed, h.err)
			}
		case <-time.After(time.Minute):
			t.Errorf("%q does not terminate", raw)
		}
	})
}
