package voting

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store/remote"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/network"
)

// Address is where another node's agent can be reached.
type Address struct {
	Name      string   `json:"name"`
	Addresses []string `json:"addresses"`
	Voter     bool     `json:"voter,omitempty"`
}

// AddressesOf lists nodes for a [Directory].
func AddressesOf(nodes []model.Node) []Address {
	out := make([]Address, len(nodes))
	for i, n := range nodes {
		out[i] = Address{Name: n.Name, Addresses: n.Addresses(), Voter: n.Votes > 0}
	}
	return out
}

// Directory keeps the other nodes' addresses outside the store, because a node without an etcd member needs them to
// reach the store. It implements remote.Network.
type Directory struct {
	self    model.Node
	cluster string // UUID
	file    string
	tls     *tls.Config
	dialer  network.Dialer

	mu         sync.Mutex
	nodes      []Address
	transports map[string]*http.Transport
}

// NewDirectory reads the list of nodes from file. Without that file, it uses the voters that the node knew when it
// joined.
func NewDirectory(ms *nodeconfig.Membership, file string, config *tls.Config) *Directory {
	d := &Directory{
		self: ms.Node, cluster: ms.Cluster.UUID, file: file, tls: config, transports: map[string]*http.Transport{},
	}
	//nolint:gosec // this node's own file
	if data, err := os.ReadFile(file); err == nil && json.Unmarshal(data, &d.nodes) == nil {
		return d
	}
	d.nodes = nil
	for name, urls := range ms.Initial {
		a := Address{Name: name, Voter: true}
		for _, raw := range urls {
			if u, err := url.Parse(raw); err == nil {
				a.Addresses = append(a.Addresses, u.Hostname())
			}
		}
		d.nodes = append(d.nodes, a)
	}
	return d
}

// Follow keeps the list and its file equal to the node records until ctx is done.
func (d *Directory) Follow(ctx context.Context, cache *storecache.Cache, log *slog.Logger) {
	changed, stop := cache.Subscribe(model.NodePrefix)
	defer stop()
	var saved []byte
	for ctx.Err() == nil {
		nodes := AddressesOf(state.Roster{Cache: cache}.Nodes())
		if text := state.MustJSON(nodes); len(nodes) > 0 && !bytes.Equal(text, saved) {
			d.mu.Lock()
			d.nodes = nodes
			d.mu.Unlock()
			if err := nodeconfig.SaveJSON(d.file, nodes); err != nil {
				log.Warn("cannot save the addresses of the other nodes", "err", err)
			} else {
				saved = text
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// Nodes implements remote.Network.
func (d *Directory) Nodes() (voters, others []string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, n := range d.nodes {
		switch {
		case n.Name == d.self.Name:
		case n.Voter:
			voters = append(voters, n.Name)
		default:
			others = append(others, n.Name)
		}
	}
	return voters, others
}

// Post implements remote.Network.
func (d *Directory) Post(ctx context.Context, node string, body io.Reader) (*http.Response, error) {
	d.mu.Lock()
	tr := d.transports[node]
	if tr == nil {
		tr = d.newTransport(node, d.tls.Clone())
		if len(d.self.Addresses()) > 1 {
			tr.DialContext = network.Redialer{
				Dial: tr.DialContext, TLS: tr.TLSClientConfig, Replace: func(net.Conn) { d.retire(node, tr) },
			}.DialContext
		}
		d.transports[node] = tr
	}
	d.mu.Unlock()
	return post(ctx, tr, "peer/"+remote.Path, body)
}

// retire makes further requests to a node use new connections. The old ones close when their requests end.
func (d *Directory) retire(node string, tr *http.Transport) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.transports[node] == tr {
		delete(d.transports, node)
	}
	tr.CloseIdleConnections()
}

// Disconnect implements remote.Network.
func (d *Directory) Disconnect(node string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if tr := d.transports[node]; tr != nil {
		tr.CloseIdleConnections()
	}
}

// Close closes the idle connections.
func (d *Directory) Close() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, tr := range d.transports {
		tr.CloseIdleConnections()
	}
}

// connectTimeout bounds a connection to another node, and again its TLS handshake.
const connectTimeout = 4 * time.Second

func (d *Directory) newTransport(node string, config *tls.Config) *http.Transport {
	config.ServerName = node
	return &http.Transport{
		TLSClientConfig: config,
		TLSNextProto:    map[string]func(string, *tls.Conn) http.RoundTripper{},
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(ctx, connectTimeout)
			defer cancel()
			return d.dialer.DialAny(ctx, "tcp", d.endpoints(node))
		},
		MaxIdleConnsPerHost: 8, IdleConnTimeout: 90 * time.Second, TLSHandshakeTimeout: connectTimeout,
		DisableCompression: true,
	}
}

func (d *Directory) endpoints(node string) (out []string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if i := slices.IndexFunc(d.nodes, func(a Address) bool { return a.Name == node }); i >= 0 {
		for _, a := range d.nodes[i].Addresses {
			out = append(out, net.JoinHostPort(a, peer.APIPort))
		}
	}
	return out
}

func post(ctx context.Context, tr *http.Transport, path string, body io.Reader) (*http.Response, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://node/api2/json/sauh/"+path, body)
	if err != nil {
		return nil, err
	}
	return tr.RoundTrip(r)
}
