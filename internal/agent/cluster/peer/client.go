package peer

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/core/audit"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/network"
)

// Deps are the dependencies of [Client].
type Deps struct {
	Node   string
	Cache  *storecache.Cache
	Log    *slog.Logger
	Roster state.Roster
	TLS    *tls.Config
	// Transport replaces the network in tests. It is nil otherwise.
	Transport func(node string) http.RoundTripper
}

// Client sends requests to the other members' agents and serves theirs. It implements api.Peers.
type Client struct {
	Deps

	dialer network.Dialer
	mux    *http.ServeMux

	mu         sync.Mutex
	transports map[string]connections // guarded by mu
}

// New returns a new [Client]. It starts nothing.
func New(d Deps) *Client {
	return &Client{Deps: d, mux: http.NewServeMux(), transports: map[string]connections{}}
}

// connections is the connection pool for one member. key combines the member's addresses, boot ID and epoch (the
// counter that rises each time it is fenced).
type connections struct {
	key string
	tr  *http.Transport
}

// LocalNode implements api.Peers.
func (p *Client) LocalNode() string { return p.Node }

// RoundTripper implements api.Peers.
func (p *Client) RoundTripper(node string) (http.RoundTripper, error) {
	return p.transport(node)
}

// Handler implements api.Peers.
func (p *Client) Handler() http.Handler { return p.mux }

// Response is the envelope of a response between agents.
type Response[T any] struct {
	Data  T      `json:"data"`
	Kind  string `json:"kind,omitempty"`
	Error string `json:"error,omitempty"`
}

// Request size limits in bytes. An incoming migration's request contains up to 4 MiB of cloud-init data in base64.
const (
	maxNonMemberRequest = 1 << 20
	maxMemberRequest    = 8 << 20
)

// actorHeader tells another member to whom the audit trail attributes the changes that a request makes.
const actorHeader = "Sauh-Actor"

// The requests that a node may send without being a member.
const (
	JoinPath       = "join"
	MembershipPath = "standing"   // whether the node is still a member
	GenerationPath = "generation" // whether the cluster was recovered without the node
)

// Handle registers f for a path below /api2/json/sauh/. peer is the caller's node name, taken from its certificate.
// Only the paths above are open to non-members.
func (p *Client) Handle[Req, Resp any](path string, f func(ctx context.Context, peer string, r Req) (Resp, error)) {
	open := path == JoinPath || path == MembershipPath || path == GenerationPath
	p.mux.HandleFunc("POST /api2/json/sauh/"+path, func(w http.ResponseWriter, r *http.Request) {
		var out Response[Resp]
		err := func() (err error) {
			peer := certs.PeerName(r.TLS)
			if _, err := p.Roster.Node(peer); !open && err != nil {
				return model.Errorf(model.ErrInvalid, "only cluster members may call this method")
			}
			var req Req
			limit := int64(maxMemberRequest)
			if open {
				limit = maxNonMemberRequest
			}
			if err := json.NewDecoder(io.LimitReader(r.Body, limit)).Decode(&req); err != nil {
				return model.Invalidf("body", "%v", err)
			}
			var actor audit.Actor
			if header, err := url.PathUnescape(r.Header.Get(actorHeader)); err == nil && !open {
				_ = json.Unmarshal([]byte(header), &actor) // an earlier release sends none
			}
			out.Data, err = f(audit.WithActor(r.Context(), actor), peer, req)
			return err
		}()
		if err != nil {
			if !open || path == JoinPath { // nodes without quorum poll each other constantly
				p.Log.Info("peer request refused", "path", r.URL.Path, "from", r.RemoteAddr, "err", err)
			}
			out.Kind, out.Error = model.KindOf(err), err.Error()
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(out) // the caller detects a truncated response
	})
}

// Call posts to another member's agent.
func (p *Client) Call[Resp any](ctx context.Context, node, path string, req any) (Resp, error) {
	return p.request[Resp](ctx, http.MethodPost, node, "sauh/peer/"+path, bytes.NewReader(state.MustJSON(req)))
}

// Get reads a path below /nodes/NODE/ from another member's public API, as root.
func (p *Client) Get[Resp any](ctx context.Context, node, path string) (Resp, error) {
	return p.request[Resp](ctx, http.MethodGet, node, "nodes/"+node+"/"+path, http.NoBody)
}

func (p *Client) request[Resp any](ctx context.Context, method, node, path string, body io.Reader) (Resp, error) {
	var out Response[Resp]
	tr, err := p.transport(node)
	if err != nil {
		return out.Data, err
	}
	hr, err := http.NewRequestWithContext(ctx, method, "https://"+node+"/api2/json/"+path, body)
	if err != nil {
		return out.Data, err
	}
	if actor := audit.ActorOf(ctx); actor != (audit.Actor{}) {
		hr.Header.Set(actorHeader, url.PathEscape(string(state.MustJSON(actor))))
	}
	resp, err := (&http.Client{Transport: tr}).Do(hr)
	if errors.Is(err, context.Canceled) {
		return out.Data, fmt.Errorf("request to node %s: %w", node, err) // a cancellation is not the node's fault
	}
	if post := new(url.Error); errors.As(err, &post) {
		err = post.Err // the internal URL means nothing to the user
	}
	if err != nil {
		return out.Data, model.Errorf(model.ErrUnavailable, "node %s is not responding: %s",
			node, strings.ReplaceAll(err.Error(), "\n", "; "))
	}
	defer resp.Body.Close()
	if resp.StatusCode == http.StatusNotFound {
		return out.Data, model.Errorf(model.ErrUnavailable,
			"node %s runs an older version that does not support this operation; upgrade it", node)
	}
	if resp.StatusCode != http.StatusOK {
		return out.Data, model.Errorf(model.ErrUnavailable, "node %s returned %s", node, resp.Status)
	}
	if err := json.NewDecoder(resp.Body).Decode(&out); err != nil {
		return out.Data, fmt.Errorf("response from %s: %w", node, err)
	}
	if out.Error != "" {
		return out.Data, model.FromKind(out.Kind, out.Error)
	}
	return out.Data, nil
}

// flushTimeout is how long a receiver may take to flush a stream to disk. Dirty pages can fill a fifth of its memory.
const flushTimeout = time.Hour

// WipeTimeout is how long a receiver may stall while it zeroes the target volume. That is enough for a thick volume of
// 4 TB at 200 MB/s.
const WipeTimeout = 6 * time.Hour

// Stream posts the data that send writes to another member's agent, which responds when it has received everything.
// send gets io.ErrClosedPipe once the receiver stops reading or a write blocks for longer than timeout. The time
// between two writes does not count. what names the data in errors.
func (p *Client) Stream[Resp any](
	ctx context.Context, node, path string, q url.Values, what string, timeout time.Duration,
	send func(io.Writer) error,
) (Resp, error) {
	var out Response[Resp]
	tr, err := p.transport(node)
	if err != nil {
		return out.Data, err
	}
	errStalled := model.Errorf(model.ErrUnavailable,
		"node %s stopped responding while receiving %s; check the node and its storages", node, what)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stall := time.AfterFunc(timeout, func() { cancel(errStalled) })
	defer stall.Stop()
	stall.Stop() // until something is written
	body, w := io.Pipe()
	hr, err := http.NewRequestWithContext(ctx, http.MethodPost,
		"https://"+node+"/api2/json/sauh/peer/"+path+"?"+q.Encode(), body)
	if err != nil {
		return out.Data, err
	}
	sent := make(chan error, 1)
	go func() {
		err := send(timeoutWriter{w, stall, timeout})
		stall.Reset(max(flushTimeout, timeout))
		w.CloseWithError(err)
		sent <- err
	}()
	resp, err := (&http.Client{Transport: tr}).Do(hr)
	if err == nil {
		err = json.NewDecoder(resp.Body).Decode(&out)
		resp.Body.Close()
	}
	_ = body.Close() // unblocks send if the receiver has stopped reading
	sendErr := <-sent
	switch {
	case (sendErr != nil || err != nil) && errors.Is(context.Cause(ctx), errStalled):
		return out.Data, errStalled
	case sendErr != nil && !errors.Is(sendErr, io.ErrClosedPipe):
		return out.Data, sendErr
	case err != nil:
		return out.Data, model.Errorf(model.ErrUnavailable, "node %s did not receive %s: %v", node, what, err)
	case out.Error != "":
		return out.Data, model.FromKind(out.Kind, out.Error)
	}
	return out.Data, nil
}

// timeoutWriter runs a timer while a write blocks.
type timeoutWriter struct {
	to      io.Writer
	stall   *time.Timer
	timeout time.Duration
}

func (w timeoutWriter) Write(b []byte) (int, error) {
	w.stall.Reset(w.timeout)
	defer w.stall.Stop()
	return w.to.Write(b)
}

// transport returns the shared connection pool for a member's API. The pool is replaced after the node has rebooted or
// been fenced: its connections are dead, and a request on one would take seconds to fail.
func (p *Client) transport(node string) (http.RoundTripper, error) {
	n, err := p.Roster.Node(node)
	if err != nil {
		return nil, err
	}
	if p.Transport != nil {
		return p.Transport(node), nil
	}
	live, err := storecache.Get[model.Live](p.Cache.Snapshot(), model.LivePrefix+node)
	if err != nil {
		live.Value = model.Live{} // a record that cannot be decoded must not replace the pool on every call
	}
	key := fmt.Sprint(n.Mgmt, " ", n.Cluster, " ", live.Value.BootID, " ", live.Value.Epoch)
	p.mu.Lock()
	defer p.mu.Unlock()
	old := p.transports[node]
	if old.tr != nil && old.key == key {
		return old.tr, nil
	}
	if old.tr != nil {
		old.tr.CloseIdleConnections()
	}
	conf := p.TLS.Clone()
	conf.ServerName = n.Name
	tr := &http.Transport{
		// A forwarded upload waits until the node accepts it. Otherwise a refusal could be lost in a connection reset.
		ExpectContinueTimeout: 30 * time.Second,

		TLSClientConfig: conf,
		TLSNextProto:    map[string]func(string, *tls.Conn) http.RoundTripper{},
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
			defer cancel()
			return p.dialer.DialAny(ctx, "tcp", []string{
				net.JoinHostPort(n.Cluster, APIPort), net.JoinHostPort(n.Mgmt, APIPort),
			})
		},
		MaxIdleConnsPerHost: 8, IdleConnTimeout: 90 * time.Second, TLSHandshakeTimeout: 3 * time.Second,
		DisableCompression: true, // pass the client's Accept-Encoding through unchanged
	}
	if len(n.Addresses()) > 1 {
		tr.DialContext = network.Redialer{
			Dial: tr.DialContext, TLS: conf, Replace: func(net.Conn) { p.retire(node, tr) },
		}.DialContext
	}
	p.transports[node] = connections{key, tr}
	return tr, nil
}

// retire makes further requests to a node use new connections. The old ones close when their requests end.
func (p *Client) retire(node string, tr *http.Transport) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.transports[node].tr == tr {
		delete(p.transports, node)
	}
	tr.CloseIdleConnections()
}

// HandleStream serves the requests that other nodes send to path with Stream.
func (p *Client) HandleStream(path string, h http.HandlerFunc) {
	p.mux.HandleFunc("POST /api2/json/sauh/peer/"+path, h)
}

// HandleMember serves a path with a custom format to members only. node is the caller's name.
func (p *Client) HandleMember(path string, h func(w http.ResponseWriter, r *http.Request, node string)) {
	p.HandleStream(path, func(w http.ResponseWriter, r *http.Request) {
		node := certs.PeerName(r.TLS)
		if _, err := p.Roster.Node(node); err != nil {
			http.Error(w, "only cluster members may call this method", http.StatusForbidden)
			return
		}
		h(w, r, node)
	})
}

// APIPort is the port of the API, as in Proxmox VE.
const APIPort = "8006"
