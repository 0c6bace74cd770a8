package console

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"sync"
	"time"

	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
)

// relayProtocol marks a CONNECT that another node relays. It is answered with 101, because only then does an HTTP
// client of Go hand over the connection.
const relayProtocol = "sauh-spice"

// connect serves one channel of a viewer. The host of the request is a ticket, which fully determines where the
// connection leads: nothing in the request is ever resolved or dialed.
func (s *SPICE) connect(w http.ResponseWriter, r *http.Request) {
	conn, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		http.Error(w, "CONNECT requires HTTP/1.1", http.StatusHTTPVersionNotSupported)
		return
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(r.Context(), s.timeouts.Login)
	defer cancel()
	_ = conn.SetDeadline(time.Now().Add(s.timeouts.Login)) // fails only on a closed connection
	viewer := bufferedConn{conn, buffered.Reader}

	target, err := s.targetOf(r)
	switch {
	case err != nil:
		refuse(viewer, http.StatusUnauthorized, "invalid or expired SPICE ticket")
	case target.Node == s.peers.LocalNode():
		s.serveChannel(ctx, viewer, r, target)
	case isRelayed(r):
		refuse(viewer, http.StatusBadGateway, "the SPICE ticket is for another node")
	default:
		s.relay(ctx, viewer, r, target.Node)
	}
}

func (s *SPICE) targetOf(r *http.Request) (access.SPICETarget, error) {
	db, err := rest.LoadAccessDB(s.accounts)
	if err != nil {
		return access.SPICETarget{}, err
	}
	return db.Keys.VerifySPICE(r.URL.Hostname(), time.Now())
}

// serveChannel terminates the viewer's TLS, and joins it to the display of a guest on this node.
func (s *SPICE) serveChannel(ctx context.Context, viewer net.Conn, r *http.Request, target access.SPICETarget) {
	session := s.admit(target)
	if session != nil {
		defer s.release(target, session)
	}
	if session == nil || reauthorize(session.call) != nil {
		refuse(viewer, http.StatusUnauthorized, "the SPICE ticket is no longer valid")
		return
	}
	if establish(viewer, r) != nil {
		return
	}
	secure := tls.Server(viewer, &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{session.certificate},
		SessionTicketsDisabled: true,
	})
	if secure.HandshakeContext(ctx) != nil {
		return
	}
	display, err := s.displays.DialSPICE(ctx, target.VMID)
	if err != nil {
		return // the guest has stopped or migrated since the ticket was issued
	}
	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		if repeat(s.timeouts.Check, func() error { return reauthorize(session.call) }, done) != nil {
			_ = viewer.Close()
		}
	})
	linked := func() { _ = viewer.SetDeadline(time.Time{}) }
	join(&linkWatcher{ReadWriteCloser: lastByteWriter{secure}, linked: linked}, display)
	close(done)
	wg.Wait()
}

// relay passes the channel on to the guest's node. The viewer's TLS ends there.
func (s *SPICE) relay(ctx context.Context, viewer net.Conn, r *http.Request, node string) {
	transport, err := s.peers.RoundTripper(node)
	if err != nil {
		refuse(viewer, http.StatusBadGateway, "the guest's node is not a cluster member")
		return
	}
	request := &http.Request{
		Method: http.MethodConnect, URL: &url.URL{Scheme: "https", Host: node}, Host: r.URL.Host,
		Header: http.Header{"Connection": {"Upgrade"}, "Upgrade": {relayProtocol}},
	}
	response, err := transport.RoundTrip(request.WithContext(ctx))
	if err != nil {
		refuse(viewer, http.StatusBadGateway, "the guest's node is not responding")
		return
	}
	defer response.Body.Close()
	tunnel, ok := response.Body.(io.ReadWriteCloser)
	if !ok || response.StatusCode != http.StatusSwitchingProtocols {
		refuse(viewer, http.StatusBadGateway, "the guest's node refused the SPICE ticket")
		return
	}
	if establish(viewer, r) != nil {
		return
	}
	_ = viewer.SetDeadline(time.Time{})
	join(viewer, tunnel)
}

func isRelayed(r *http.Request) bool { return r.Header.Get("Upgrade") == relayProtocol }

// establish tells the client that the tunnel is open.
func establish(client io.Writer, r *http.Request) error {
	head := "HTTP/1.0 200 OK\r\n\r\n"
	if isRelayed(r) {
		head = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: " + relayProtocol + "\r\n\r\n"
	}
	_, err := io.WriteString(client, head)
	return err
}

// refuse puts the reason into the status line, because viewers read no body.
func refuse(client io.Writer, status int, reason string) {
	_, _ = fmt.Fprintf(client, "HTTP/1.0 %d %s\r\nContent-Length: 0\r\n\r\n", status, reason)
}

// linkHeader is the size of the header of a SPICE link message. Its last four bytes are the size of the message.
const linkHeader = 16

// linkWatcher calls linked when the server sends more than its link reply, which it does once it has checked the
// password. It closes the connection if the password was wrong.
type linkWatcher struct {
	io.ReadWriteCloser
	linked func()
	header []byte
	sent   int64
}

func (w *linkWatcher) Write(p []byte) (int, error) {
	if w.linked != nil {
		w.header = append(w.header, p[:min(len(p), linkHeader-len(w.header))]...)
		w.sent += int64(len(p))
		if len(w.header) == linkHeader && w.sent > linkHeader+int64(binary.LittleEndian.Uint32(w.header[12:])) {
			w.linked()
			w.linked = nil
		}
	}
	return w.ReadWriteCloser.Write(p)
}

// lastByteWriter sends the last byte of each write in a TLS record of its own. spice-gtk reads its next message only
// when the socket is readable, so it would stall on a message that arrived in the same record as the one before it.
type lastByteWriter struct{ io.ReadWriteCloser }

func (w lastByteWriter) Write(p []byte) (int, error) {
	if len(p) < 2 {
		return w.ReadWriteCloser.Write(p)
	}
	n, err := w.ReadWriteCloser.Write(p[:len(p)-1])
	if err != nil {
		return n, err
	}
	last, err := w.ReadWriteCloser.Write(p[n:])
	return n + last, err
}

// bufferedConn is a hijacked connection, including what the HTTP server has read ahead.
type bufferedConn struct {
	net.Conn
	ahead *bufio.Reader
}

func (c bufferedConn) Read(p []byte) (int, error) {
	if c.ahead.Buffered() > 0 {
		return c.ahead.Read(p)
	}
	return c.Conn.Read(p)
}
