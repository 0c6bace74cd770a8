package recovery

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/generation"
	"sauh.dev/sauh/internal/core/model"
)

// StatusQuery asks a node for its [Status]. It is sent without a certificate, because nodes of different generations
// (the cluster before and after a recovery or restore) do not accept each other's. The UUID keeps outsiders from
// getting a response.
type StatusQuery struct {
	Cluster string `json:"cluster"` // UUID
}

// Status is the response to a [StatusQuery].
type Status struct {
	Generation generation.Generation `json:"generation"`
	Quorate    bool                  `json:"quorate"`
	// Revision is that of the last change to the configuration that the node knows.
	Revision int64 `json:"revision"`
	// Digest is equal on nodes with the same configuration and members. Unlike Revision, it reflects deletions. If two
	// digests differ, the node with the higher StoreRevision is ahead.
	Digest        string `json:"digest,omitempty"`
	StoreRevision int64  `json:"store_revision,omitempty"`
	// Nodes are the members that the node knows, with only their names and addresses.
	Nodes []model.Node `json:"nodes,omitempty"`
	// Superseded means that the node knows of a later generation, starts no guests, and is ending its membership.
	Superseded bool `json:"superseded,omitempty"`
}

// statusOf describes a view of the store.
func statusOf(snap storecache.Snapshot) Status {
	s := Status{Revision: configRevision(snap), StoreRevision: snap.Revision()}
	sum := sha256.New()
	for kv := range snap.All("") {
		if !transient(kv.Key) {
			fmt.Fprintln(sum, kv.Key, kv.ModRevision)
		}
	}
	s.Digest = hex.EncodeToString(sum.Sum(nil))
	nodes, _ := storecache.List[model.Node](snap, model.NodePrefix) // a record that cannot be read has no address
	for _, name := range slices.Sorted(maps.Keys(nodes)) {
		s.Nodes = append(s.Nodes, model.Node{
			Name: name, Mgmt: nodes[name].Value.Mgmt, Cluster: nodes[name].Value.Cluster,
		})
	}
	return s
}

// newerThan reports whether the node has changes that other lacks.
func (s Status) newerThan(other Status) bool {
	if s.Digest == "" || other.Digest == "" {
		return s.Revision > other.Revision
	}
	return s.Digest != other.Digest && s.StoreRevision > other.StoreRevision
}

func hasNode(nodes []model.Node, name string) bool {
	return slices.ContainsFunc(nodes, func(n model.Node) bool { return n.Name == name })
}

// Contact is the result of a [StatusQuery].
type Contact struct {
	// Connected means that the address accepted a connection, and did not prove to be outside the cluster.
	Connected bool
	// Cert is the node's certificate, signed by the cluster's CA; nil if the handshake failed.
	Cert *x509.Certificate
	// Status is nil if the node did not respond.
	Status *Status
}

// queryTimeout bounds a query to one address, before the lease profile scales it.
const queryTimeout = 3 * time.Second

var errOtherCluster = errors.New("the certificate is not signed by the cluster CA")

// Querier sends status queries to the nodes of one cluster.
type Querier struct {
	Cluster string // UUID
	CA      *x509.Certificate
	// Slowdown is lease.Params.Slowdown.
	Slowdown int
}

// Query tries all endpoints (host and port) of a node in parallel, and returns the most informative result.
func (a Querier) Query(ctx context.Context, endpoints []string) (best Contact) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout*time.Duration(max(a.Slowdown, 1)))
	defer cancel()
	contacts := make(chan Contact, len(endpoints))
	for _, endpoint := range endpoints {
		go func() { contacts <- a.queryAt(ctx, endpoint) }()
	}
	for range endpoints {
		switch c := <-contacts; {
		case best.Status != nil:
		case c.Status != nil:
			best = c
			cancel()
		case c.Connected && best.Cert == nil:
			best = c
		}
	}
	return best
}

func (a Querier) queryAt(ctx context.Context, endpoint string) (c Contact) {
	raw, err := new(net.Dialer).DialContext(ctx, "tcp", endpoint)
	if err != nil {
		return c
	}
	defer raw.Close()
	conn := tls.Client(raw, &tls.Config{
		MinVersion: tls.VersionTLS13,
		// The name does not matter here, and neither do the dates: the nodes' clocks may be wrong after a disaster.
		InsecureSkipVerify: true, //nolint:gosec // VerifyConnection checks the signature
		VerifyConnection: func(cs tls.ConnectionState) error {
			if cs.PeerCertificates[0].CheckSignatureFrom(a.CA) != nil {
				return errOtherCluster
			}
			return nil
		},
	})
	err = conn.HandshakeContext(ctx)
	if c.Connected = !errors.Is(err, errOtherCluster); err != nil {
		return c
	}
	c.Cert = conn.ConnectionState().PeerCertificates[0]
	c.Status = a.post(ctx, conn)
	return c
}

func (a Querier) post(ctx context.Context, conn net.Conn) *Status {
	body := bytes.NewReader(state.MustJSON(StatusQuery{Cluster: a.Cluster}))
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://node/api2/json/sauh/"+peer.GenerationPath,
		body)
	if err != nil {
		return nil
	}
	resp, err := (&http.Transport{
		DialTLSContext:    func(context.Context, string, string) (net.Conn, error) { return conn, nil },
		DisableKeepAlives: true,
	}).RoundTrip(req)
	if err != nil {
		return nil
	}
	defer resp.Body.Close()
	var out peer.Response[*Status]
	if resp.StatusCode != http.StatusOK || json.NewDecoder(io.LimitReader(resp.Body, 1<<16)).Decode(&out) != nil {
		return nil
	}
	return out.Data
}

// queryAll returns a contact for each node, in the same order.
func (a Querier) queryAll(ctx context.Context, nodes []model.Node) []Contact {
	contacts := make([]Contact, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		var endpoints []string
		for _, address := range n.Addresses() {
			endpoints = append(endpoints, net.JoinHostPort(address, peer.APIPort))
		}
		wg.Go(func() { contacts[i] = a.Query(ctx, endpoints) })
	}
	wg.Wait()
	return contacts
}
