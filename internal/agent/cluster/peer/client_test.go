package peer_test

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

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// A rebooted node has lost its earlier connections, and may not even reset them.
func TestConnectionsAreDroppedAfterAPeerReboots(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Put(model.NodePrefix+"n2",
		string(state.MustJSON(model.Node{Name: "n2", ID: 2, Mgmt: "127.0.0.1", Cluster: "127.0.0.1"})))
	live := func(l model.Live) { n.Put(model.LivePrefix+"n2", string(state.MustJSON(l))) }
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
	p := n.Peers(&tls.Config{})
	request := func() {
		t.Helper()
		rt := agenttest.RouteTo(t, p, server)
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "https://n2/", nil)
		testutil.Must(t, err)
		resp, err := rt.RoundTrip(req)
		testutil.Must(t, err)
		_, _ = io.Copy(io.Discard, resp.Body)
		testutil.Must(t, resp.Body.Close())
	}
	live(model.Live{Epoch: 1, BootID: "a", Seq: 1})
	request()
	live(model.Live{Epoch: 1, BootID: "a", Seq: 2}) // a lease renewal
	request()
	if len(opened) != 1 || len(closed) != 0 {
		t.Errorf("%d connections, %d closed, in one boot", len(opened), len(closed))
	}
	for i, next := range []model.Live{{Epoch: 1, BootID: "b"}, {Epoch: 2, BootID: "b"}} {
		live(next)
		request()
		<-closed
		if len(opened) != i+2 {
			t.Errorf("%d connections in boot %d", len(opened), i+2)
		}
	}
}

func TestCancelledRequestIsNotBlamedOnTheNode(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Put(model.NodePrefix+"n2",
		string(state.MustJSON(model.Node{Name: "n2", ID: 2, Mgmt: "127.0.0.1", Cluster: "127.0.0.1"})))
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := n.Peers(&tls.Config{}).Call[struct{}](ctx, "n2", "guests", struct{}{})
	if !errors.Is(err, context.Canceled) || errors.Is(err, model.ErrUnavailable) {
		t.Errorf("got %v", err)
	}
}

// A guest can neither start nor stop while its disks are being sent.
func TestStreamTimesOutWhenTheReceiverStalls(t *testing.T) {
	done := make(chan struct{})
	p := agenttest.NewNode(t).Receiver(func(http.ResponseWriter, *http.Request) { <-done })
	defer close(done)
	ended := make(chan error, 1)
	go func() {
		_, err := p.Stream[struct{}](t.Context(), "n2", "volume", nil, "own:100/vm-100-disk-0.raw",
			100*time.Millisecond, func(w io.Writer) error {
				_, err := io.Copy(w, endless{})
				return err
			})
		ended <- err
	}()
	select {
	case err := <-ended:
		if !errors.Is(err, model.ErrUnavailable) ||
			!strings.Contains(err.Error(), "node n2 stopped responding while receiving own:100/vm-100-disk-0.raw") {
			t.Errorf("the stream ended with %v", err)
		}
	case <-time.After(time.Minute):
		t.Error("the stream did not time out")
	}
}

type endless struct{}

func (endless) Read(b []byte) (int, error) { return len(b), nil }

func TestStreamToleratesSlowSourceAndSlowFlush(t *testing.T) {
	const timeout = time.Second
	n := agenttest.NewNode(t)
	n.Put(model.NodePrefix+"n2",
		string(state.MustJSON(model.Node{Name: "n2", ID: 2, Mgmt: "127.0.0.1", Cluster: "127.0.0.1"})))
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
			time.Sleep(2 * timeout)
			_, _ = io.WriteString(far, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\n{}")
		}()
		p := n.Peers(&tls.Config{})
		rt := testutil.Value(p.RoundTripper("n2"))(t)
		rt.(*http.Transport).DialTLSContext = func(
			context.Context, string, string,
		) (net.Conn, error) {
			return near, nil
		}
		_, err := p.Stream[struct{}](t.Context(), "n2", "volume", nil, "it", timeout, func(w io.Writer) error {
			time.Sleep(2 * timeout)
			_, err := io.WriteString(w, "something")
			time.Sleep(2 * timeout)
			return err
		})
		testutil.Must(t, err)
	})
}
