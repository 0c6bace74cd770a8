// Package acme orders and renews certificates for the nodes' names and for the cluster's name (RFC 8555), with Proxmox
// VE's accounts and challenge plugins. The cluster's own CA, which members use among themselves, is not involved.
//
// Invariant: a certificate is replaced only by a complete new one for the same purpose, so a failure keeps the old one.
// Start reading with [Service.issue].
package acme

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"net/http"
	"os"
	"time"

	"golang.org/x/crypto/acme"

	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/notify"
)

// Deps are the dependencies of [Service].
type Deps struct {
	Node     string
	Log      *slog.Logger
	Store    store.Store
	Cache    *storecache.Cache
	Tasks    *task.List
	Peers    *peer.Client
	NodeCert *certs.Custom
	Config   api.NodeConfig
	Address  func() api.ClusterAddressStatus
	Post     func(context.Context, notify.Notification) error
	// HTTPAddress is where HTTP-01 challenges are answered.
	HTTPAddress string
	// CABundle is the file of the system's certificate authorities. It is read for each request, so that a private one
	// can be added without a restart.
	CABundle string
	// NameServers are asked for the zone in which a DNS provider gets a record. nil means those of the node.
	NameServers []string
}

// Service implements api.ACME.
type Service struct {
	d Deps
	// ordering is a semaphore that serializes orders, because they share the HTTP port.
	ordering chan struct{}
	// renewals has the state of each certificate's renewal. Only RenewDue uses it.
	renewals map[string]*renewal
}

// New returns a [Service]. It starts nothing.
func New(d Deps) *Service {
	return &Service{d: d, ordering: make(chan struct{}, 1), renewals: map[string]*renewal{}}
}

const (
	// requestTimeout bounds one request to a certificate authority or a name server.
	requestTimeout = 20 * time.Second
	// taskTimeout bounds a task, apart from the validation delays of its plugins.
	taskTimeout = 10 * time.Minute
	// maxRetries is how often a request is retried, for example after a rejected nonce.
	maxRetries = 8
)

// httpClient returns a client for certificate authorities and DNS providers.
func (s *Service) httpClient() *http.Client {
	roots, err := x509.SystemCertPool()
	if err != nil {
		roots = x509.NewCertPool()
	}
	bundle, _ := os.ReadFile(s.d.CABundle) // may be missing: other distributions keep the bundle elsewhere
	roots.AppendCertsFromPEM(bundle)
	proxy, _ := state.DatacenterIn(s.d.Cache.Snapshot()).HTTPProxy() // doctor reports an invalid one
	return &http.Client{Timeout: requestTimeout, Transport: &http.Transport{
		TLSClientConfig: &tls.Config{RootCAs: roots}, Proxy: http.ProxyURL(proxy), DisableKeepAlives: true,
	}}
}

// client returns a client without an account.
func (s *Service) client(directory string) *acme.Client {
	return &acme.Client{
		DirectoryURL: directory, UserAgent: "sauh", HTTPClient: s.httpClient(),
		RetryBackoff: func(n int, _ *http.Request, r *http.Response) time.Duration {
			// Do not retry after a rate limit, which lasts for hours.
			if n > maxRetries || r != nil && r.StatusCode == http.StatusTooManyRequests {
				return 0
			}
			return time.Duration(n) * 200 * time.Millisecond
		},
	}
}

// start runs f as a task of limited duration.
func (s *Service) start(
	ctx context.Context, typ, id string, f func(context.Context, *task.Task) error,
) (string, error) {
	return s.d.Tasks.Start(ctx, typ, id, func(ctx context.Context, t *task.Task) error {
		ctx, cancel := context.WithTimeout(ctx, taskTimeout)
		defer cancel()
		return f(ctx, t)
	})
}

// edit changes store keys, and returns when this node's store cache has the change.
func (s *Service) edit(ctx context.Context, what string, keys []string, f func(old [][]byte) ([][]byte, error)) error {
	if err := state.EditKeys(ctx, s.d.Store, what, keys, f); err != nil {
		return err
	}
	return state.AwaitCached(ctx, s.d.Store, s.d.Cache, keys[0])
}
