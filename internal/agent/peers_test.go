package agent

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// reaches has a server answer for node n2.
func reaches(t testing.TB, p *peers, server *httptest.Server) http.RoundTripper {
	t.Helper()
	rt, err := p.RoundTripper("n2")
	must(t, err)
	tr := rt.(*http.Transport)
	tr.TLSClientConfig = &tls.Config{InsecureSkipVerify: true}
	tr.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "tcp", server.Listener.Addr().String())
	}
	return rt
}

// A node that was booted anew has no end of the connections to its life before, and may not even refuse them.
func TestConnectionsToAPeersLifeBeforeAreGivenUp(t *testing.T) {
	n := newNode(t)
	n.put(model.NodePrefix+"n2", string(mustJSON(model.Node{Name: "n2", ID: 2, Mgmt: "127.0.0.1", Cluster: "127.0.0.1"})))
	live := func(l model.Live) { n.put(model.LivePrefix+"n2", string(mustJSON(l))) }
	opened, closed := make(chan struct{}, 9), make(chan struct{}, 9)
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	server.Config.ConnState = func(_ net.Conn, s http.ConnState) {
		if s == http.StateNew {
			opened <- struct{}{}
		}
		if s == http.StateClosed {
			closed <- struct{}{}
		}
	}
	server.StartTLS()
	t.Cleanup(server.Close)
	p := n.peers(&tls.Config{})
	ask := func() {
		t.Helper()
		rt := reaches(t, p, server)
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "https://n2/", nil)
		must(t, err)
		resp, err := rt.RoundTrip(req)
		must(t, err)
		_, _ = io.Copy(io.Discard, resp.Body)
		must(t, resp.Body.Close())
	}
	live(model.Live{Epoch: 1, BootID: "a", Seq: 1})
	ask()
	live(model.Live{Epoch: 1, BootID: "a", Seq: 2}) // a renewal
	ask()
	if len(opened) != 1 || len(closed) != 0 {
		t.Errorf("%d connections, %d closed, in one life", len(opened), len(closed))
	}
	for i, next := range []model.Live{{Epoch: 1, BootID: "b"}, {Epoch: 2, BootID: "b"}} {
		live(next)
		ask()
		<-closed
		if len(opened) != i+2 {
			t.Errorf("%d connections in life %d", len(opened), i+2)
		}
	}
}

func TestANodeIsNotBlamedForWhoGaveUpAsking(t *testing.T) {
	n := newNode(t)
	n.put(model.NodePrefix+"n2", string(mustJSON(model.Node{Name: "n2", ID: 2, Mgmt: "127.0.0.1", Cluster: "127.0.0.1"})))
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := callPeer[struct{}](ctx, n.peers(&tls.Config{}), "n2", "guests", struct{}{})
	if !errors.Is(err, context.Canceled) || errors.Is(err, model.ErrUnavailable) {
		t.Errorf("answered with %v", err)
	}
}

// receiver is a node n2 that answers as f does.
func (n *node) receiver(f http.HandlerFunc) *peers {
	n.t.Helper()
	n.put(model.NodePrefix+"n2", string(mustJSON(model.Node{Name: "n2", ID: 2, Mgmt: "127.0.0.1", Cluster: "127.0.0.1"})))
	server := httptest.NewTLSServer(f)
	n.t.Cleanup(server.Close)
	p := n.peers(&tls.Config{})
	reaches(n.t, p, server)
	return p
}

// A guest whose disks are being sent can neither start nor stop until that is over.
func TestNobodyWaitsForANodeThatTakesNothing(t *testing.T) {
	over := make(chan struct{})
	p := newNode(t).receiver(func(http.ResponseWriter, *http.Request) { <-over })
	defer close(over)
	ended := make(chan error, 1)
	go func() {
		_, err := streamPeer[struct{}](t.Context(), p, "n2", "volume", nil, "own:100/vm-100-disk-0.raw", 100*time.Millisecond, func(w io.Writer) error {
			_, err := io.Copy(w, endless{})
			return err
		})
		ended <- err
	}()
	select {
	case err := <-ended:
		if !errors.Is(err, model.ErrUnavailable) || !strings.Contains(err.Error(), "node n2 is silent, and did not take own:100/vm-100-disk-0.raw") {
			t.Errorf("it ended with %v", err)
		}
	case <-time.After(time.Minute):
		t.Error("it is sent for ever")
	}
}

type endless struct{}

func (endless) Read(b []byte) (int, error) { return len(b), nil }

func TestWhoSendsMayReadForLongAndWhoTakesMayWriteForLong(t *testing.T) {
	const patience = time.Second
	n := newNode(t)
	n.put(model.NodePrefix+"n2", string(mustJSON(model.Node{Name: "n2", ID: 2, Mgmt: "127.0.0.1", Cluster: "127.0.0.1"})))
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		go func() { // the receiver
			defer far.Close()
			r, err := http.ReadRequest(bufio.NewReader(far))
			if err != nil {
				t.Error(err)
				return
			}
			_, _ = io.Copy(io.Discard, r.Body)
			time.Sleep(2 * patience)
			_, _ = io.WriteString(far, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\n{}")
		}()
		p := n.peers(&tls.Config{})
		rt := must1(p.RoundTripper("n2"))(t)
		rt.(*http.Transport).DialTLSContext = func(context.Context, string, string) (net.Conn, error) { return near, nil }
		_, err := streamPeer[struct{}](t.Context(), p, "n2", "volume", nil, "it", patience, func(w io.Writer) error {
			time.Sleep(2 * patience)
			_, err := io.WriteString(w, "something")
			time.Sleep(2 * patience)
			return err
		})
		must(t, err)
	})
}
