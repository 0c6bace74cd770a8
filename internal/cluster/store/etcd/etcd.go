// Package etcd implements store.Store with an etcd member that runs inside this process.
//
// It configures and starts the member, calls it directly (there is no client port, not even on loopback), and adapts
// etcd to the contract of package store: bounded waits, at-most-once retries and typed errors. The caller decides which
// nodes are members.
//
// Invariant: a transaction is committed at most once, however many of its attempts reach the log and however late.
// Start reading at [Start] and [Writer.Txn]. DESIGN.md in package store has the reasoning.
package etcd

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"
	"go.etcd.io/etcd/server/v3/storage/wal"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

// DefaultPeerPort is the port that members talk to each other on.
const DefaultPeerPort = 2380

const (
	// heartbeat is the longest interval that etcd allows with this electionTimeout. Heartbeats are an idle member's
	// main cost.
	heartbeat = 200 * time.Millisecond
	// commitEvery is how long applied entries may wait before they are written to the database. Until then, reads see
	// them, and they are durable in the log, which is synced for each write.
	commitEvery     = time.Second
	electionTimeout = 1000 * time.Millisecond // etcd's default: a failed leader is replaced after 1 to 2 s

	// The keys are small and change slowly, at one lease renewal per second and node. These bounds keep a member's disk
	// usage at a few tens of megabytes.
	snapshotEvery    = 5000       // raft entries between two snapshots
	catchUpEntries   = 2000       // entries kept in memory for a follower that lags
	keepRevisions    = "10000"    // history for watches; compacted every 5 minutes, and by size in trimHistory
	walSegmentBytes  = 8 << 20    // etcd preallocates two of them
	maxWALFiles      = 3          // beyond those that the last snapshot still needs
	quotaBytes       = 1 << 30    // the member refuses writes above it
	maxTxnOps        = 1024       // operations in one transaction
	maxLearners      = 5          // nodes that can be joining at the same time
	maxRequestBytes  = 1536 << 10 // etcd's default
	slowRequestAfter = time.Second
)

// PeerTimeout is how long a connection between members may be idle before it is redialed, over the other network if
// necessary. That is seven heartbeats. See TunePeers.
const PeerTimeout = 1500 * time.Millisecond

// TunePeers sets the idle timeout of peer connections for the whole process. etcd's default of 5 s would be added to
// every longer network outage, and could make the node's HA lease expire. It must be called before the first Start,
// because etcd keeps the timeouts in package variables.
func TunePeers() {
	rafthttp.ConnReadTimeout, rafthttp.ConnWriteTimeout = PeerTimeout, PeerTimeout
	proberInterval = probeEvery
}

// retunePeers adapts the timeouts that TunePeers set to the member that is about to start. A process runs only one
// member at a time.
func retunePeers(idleTimeout time.Duration) {
	if now := rafthttp.ConnReadTimeout; now != rafthttp.DefaultConnReadTimeout && now != idleTimeout {
		rafthttp.ConnReadTimeout, rafthttp.ConnWriteTimeout = idleTimeout, idleTimeout
	}
}

// TLSFiles are PEM files. Members accept only peers with a certificate of CA.
type TLSFiles struct {
	CA, Cert, Key string
}

// Config configures a member.
type Config struct {
	Name string
	// DataDir is created with mode 0700. If it holds a member already, Initial and Existing have no effect.
	DataDir string
	// Addresses are the node's IPs, one in each network. The member listens on all of them. If no interface has one of
	// them yet, it starts to listen there as soon as the address appears.
	Addresses []string
	PeerPort  int // 0 means DefaultPeerPort
	TLS       TLSFiles
	// Verify, if not nil, can reject a peer although the CA has signed its certificate. It is called for each
	// connection and request, and periodically while a request lasts. listed reports whether the store has a member
	// with the certificate's name.
	Verify func(cert *x509.Certificate, listed bool) error `json:"-"`
	// Token is the cluster's UUID. It distinguishes clusters that were created with the same names and addresses. All
	// founding members must use the same one.
	Token string
	// Initial maps the names of the members, including this one, to their peer URLs. See InitialMembers.
	Initial map[string][]string
	// Existing is set if this member was added to a running cluster with AddLearner.
	Existing bool
	// HasRun is set if this member has run in DataDir before, so that missing data is damage and not a first start.
	HasRun bool
	// Slowdown multiplies the heartbeat interval and all timeouts, for slow machines. 0 means 1. All members must
	// have the same value.
	Slowdown int
	// QuotaBytes is the size of the database at which the member refuses writes. 0 means 1 GiB.
	QuotaBytes int64
	Logger     *slog.Logger // nil discards
}

func (c *Config) withSlowdown(d time.Duration) time.Duration {
	return d * time.Duration(max(c.Slowdown, 1))
}

// PeerURLs returns the URLs under which a node with these addresses is reached by other members.
func PeerURLs(addresses []string, port int) []string {
	if port == 0 {
		port = DefaultPeerPort
	}
	urls := make([]string, len(addresses))
	for i, a := range addresses {
		urls[i] = "https://" + net.JoinHostPort(a, strconv.Itoa(port))
	}
	return urls
}

// Server is a running member. It is safe for concurrent use.
type Server struct {
	*Writer // its ctx is cancelled when the member stops
	name    string
	etcd    *embed.Etcd
	client  *clientv3.Client
	// peerTLS is the TLS configuration for connections between members.
	peerTLS transport.TLSInfo
	port    *peerPort

	done     chan struct{} // closed when the member stopped
	damaged  chan error    // damage that was found while it runs
	cancel   context.CancelFunc
	routines sync.WaitGroup // watches and supervise
	alarm    atomic.Bool    // see Usage.Alarm

	mu      sync.Mutex
	closing bool
	err     error // why done is closed; nil after Close
}

var _ store.Store = (*Server)(nil)

// Start runs a member and returns once it serves Local reads. It does not wait for quorum (see Ready), so it succeeds
// while the other members are off. A joining member (Existing, without data) must first fetch the member list from
// another member; with one network down, each unreachable address costs about 2 s. Errors: ErrDamaged, ErrDiskFull.
func Start(ctx context.Context, cfg Config) (*Server, error) {
	if err := cfg.prepare(); err != nil {
		return nil, err
	}
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("start store: %w", err)
	}
	ec, err := cfg.embed()
	if err != nil {
		return nil, fmt.Errorf("start store: %w", err)
	}
	if err := ctx.Err(); err != nil {
		return nil, fmt.Errorf("start store: %w", err)
	}
	retunePeers(cfg.withSlowdown(PeerTimeout))
	port, err := listenForPeers(ec, cfg.Verify)
	if err != nil {
		return nil, fmt.Errorf("start store: %w", err)
	}
	release := make(chan struct{})
	defer close(release)
	ec.ZapLoggerBuilder = embed.NewZapLoggerBuilder(holdStreams(newZap(cfg.Logger),
		release).WithOptions(cfg.exitHooks()...))
	e, err := startEtcd(ctx, ec)
	if err != nil {
		port.close()
		return nil, fmt.Errorf("start store in %s: %w", cfg.DataDir, err)
	}
	if err := port.serve(e, len(ec.AdvertisePeerUrls) > 1, cfg.Logger); err != nil {
		e.Close()
		port.close()
		return nil, fmt.Errorf("start store: %w", err)
	}
	s := newServer(cfg.Name, cfg.Slowdown, e)
	s.peerTLS, s.port = ec.PeerTLSInfo, port
	if cfg.Logger != nil {
		s.routines.Go(func() { s.logLeaders(cfg.Logger) })
	}
	s.routines.Go(func() { s.trimHistory(cfg.Logger) })
	s.routines.Go(s.compareData)
	s.routines.Add(1)
	go s.supervise()
	return s, nil
}

func newServer(name string, slowdown int, e *embed.Etcd) *Server {
	ctx, cancel := context.WithCancel(context.Background())
	s := &Server{
		name:    name,
		etcd:    e,
		client:  v3client.New(e.Server),
		done:    make(chan struct{}),
		damaged: make(chan error, 1),
		cancel:  cancel,
	}
	s.Writer = NewWriter(ctx, name, slowdown, s)
	return s
}

func (c *Config) validate() error {
	switch {
	case c.Name == "" || c.DataDir == "":
		return model.Invalidf("store", "a member requires a name and a data directory")
	case len(c.Addresses) == 0:
		return model.Invalidf("store", "member %s has no address", c.Name)
	case len(c.Initial[c.Name]) == 0 && !hasData(c.DataDir):
		return model.Invalidf("store", "member %s is not among the initial members", c.Name)
	}
	for _, u := range slices.Concat(slices.Collect(maps.Values(c.Initial))...) {
		if err := checkPeerURL(u); err != nil {
			return err
		}
	}
	return nil
}

// checkPeerURL rejects an invalid URL, and one that etcd's transport would reach through a proxy from the environment.
func checkPeerURL(peer string) error {
	req, err := http.NewRequest(http.MethodGet, peer, nil) //nolint:noctx // never sent
	if err != nil {
		return model.Invalidf("store", "peer URL %q: %v", peer, err)
	}
	if proxy, err := http.ProxyFromEnvironment(req); err != nil || proxy != nil {
		return model.Invalidf("store",
			"the environment routes %s through a proxy: unset HTTPS_PROXY for this process or add the host to NO_PROXY",
			peer)
	}
	return nil
}

func hasData(dir string) bool {
	return wal.Exist(filepath.Join(dir, "member", "wal"))
}

// embed translates the configuration into etcd's.
func (c *Config) embed() (*embed.Config, error) {
	if err := os.MkdirAll(c.DataDir, 0o700); err != nil {
		return nil, err
	}
	setWALSegmentSize()
	own := PeerURLs(c.Addresses, c.PeerPort)
	urls, err := parseURLs(own)
	if err != nil {
		return nil, err
	}
	ec := embed.NewConfig()
	ec.Name, ec.Dir = c.Name, c.DataDir
	ec.ListenPeerUrls, ec.AdvertisePeerUrls = urls, urls
	ec.ListenClientUrls, ec.AdvertiseClientUrls = nil, nil
	ec.EnableGRPCGateway = false
	ec.PeerTLSInfo = transport.TLSInfo{
		CertFile: c.TLS.Cert, KeyFile: c.TLS.Key, TrustedCAFile: c.TLS.CA, ClientCertAuth: true,
		// The CA authenticates a peer. Its source address can be any of several with two networks, and a reverse lookup
		// would only stall.
		SkipClientSANVerify: true,
	}
	ec.InitialCluster = initialCluster(c.Initial, c.Name, own)
	ec.InitialClusterToken = "sauh-" + c.Token
	ec.ClusterState = embed.ClusterStateFlagNew
	if c.Existing {
		ec.ClusterState = embed.ClusterStateFlagExisting
	}
	c.tune(ec)
	return ec, nil
}

func (c *Config) tune(ec *embed.Config) {
	ec.TickMs = uint(c.withSlowdown(heartbeat).Milliseconds())
	ec.ElectionMs = uint(c.withSlowdown(electionTimeout).Milliseconds())
	ec.BackendBatchInterval = commitEvery
	ec.PreVote = true
	ec.StrictReconfigCheck = true
	ec.SnapshotCount = snapshotEvery
	ec.SnapshotCatchUpEntries = catchUpEntries
	ec.MaxSnapFiles = 2
	ec.MaxWalFiles = maxWALFiles
	ec.AutoCompactionMode = embed.CompactorModeRevision
	ec.AutoCompactionRetention = keepRevisions
	ec.QuotaBackendBytes = cmp.Or(c.QuotaBytes, quotaBytes)
	ec.MaxTxnOps = maxTxnOps
	ec.MaxRequestBytes = maxRequestBytes
	ec.MaxLearners = maxLearners
	ec.WarningApplyDuration = slowRequestAfter
	ec.WarningUnaryRequestDuration = slowRequestAfter
}

// setWALSegmentSize makes etcd preallocate less. The size is a package variable of etcd, so it is set once per process,
// before the first member reads it.
//
//nolint:gochecknoglobals // guards a global of etcd's
var setWALSegmentSize = sync.OnceFunc(func() { wal.SegmentSizeBytes = walSegmentBytes })

// initialCluster formats the members for etcd. A member with data ignores the list, but etcd still requires the
// member's own URLs in it.
func initialCluster(initial map[string][]string, name string, own []string) string {
	if len(initial[name]) == 0 {
		initial = map[string][]string{name: own}
	}
	var parts []string
	for _, member := range slices.Sorted(maps.Keys(initial)) {
		for _, u := range initial[member] {
			parts = append(parts, member+"="+u)
		}
	}
	return strings.Join(parts, ",")
}

func parseURLs(raw []string) ([]url.URL, error) {
	urls := make([]url.URL, len(raw))
	for i, r := range raw {
		u, err := url.Parse(r)
		if err != nil {
			return nil, model.Invalidf("store", "peer URL %q: %v", r, err)
		}
		urls[i] = *u
	}
	return urls, nil
}

// supervise waits for the member to stop, and records the reason.
func (s *Server) supervise() {
	defer s.routines.Done()
	var err error
	select {
	case <-s.etcd.Server.StopNotify():
	case err = <-s.etcd.Err():
	case err = <-s.damaged:
	case <-s.ctx.Done():
		return // Close
	}
	reason := s.stopReason(err)
	s.mu.Lock()
	if !s.closing {
		s.err = reason
		close(s.done)
	}
	s.mu.Unlock()
	s.cancel()
}

// Done is closed when the member has stopped: by Close, because it was removed, or after a fatal error. The caller must
// still call Close.
func (s *Server) Done() <-chan struct{} { return s.done }

// Err returns why Done is closed: nil after Close, ErrRemoved, or the fatal error.
func (s *Server) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

// Ready is closed once the member has been part of a quorum since its start.
func (s *Server) Ready() <-chan struct{} { return s.etcd.Server.ReadyNotify() }

// Close transfers the leadership, stops the member, and ends all watches with store.ErrClosed. It is idempotent.
func (s *Server) Close() error {
	s.mu.Lock()
	first := !s.closing
	s.closing = true
	s.mu.Unlock()
	s.cancel()
	s.routines.Wait()
	if !first {
		<-s.done
		return nil
	}
	err := s.client.Close()
	s.etcd.Close()
	s.port.close()
	select {
	case <-s.done:
	default:
		close(s.done)
	}
	if err != nil && !errors.Is(err, context.Canceled) {
		return fmt.Errorf("close store: %w", err)
	}
	return nil
}
