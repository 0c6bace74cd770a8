package membership

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"uuid"

	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/core/joinkey"
	"sauh.dev/sauh/internal/core/model"
)

// Deps are the dependencies of [Service].
type Deps struct {
	Node          string
	Cache         *storecache.Cache
	Cluster       model.Cluster
	CAFingerprint string // used if Certs is nil
	Certs         *certs.Keeper
	Log           *slog.Logger
	Store         Store
	Roster        state.Roster
	Files         state.Guests
	Locks         *guest.Locks
	Liveness      livenessRenewer
	Quorate       func() bool
	Leaving       *atomic.Bool    // set while the node refuses incoming guests
	Ctx           context.Context //nolint:containedctx // a join outlives its request
	// Responds reports whether another node's agent answers now.
	Responds func(ctx context.Context, node string) bool
}

// Service manages the membership of the cluster and of its store (etcd): the initial records, join keys, joins
// (admit.go) and departures (leave.go, which describes the steps and the recovery from a crash).
type Service struct {
	Deps

	wg        sync.WaitGroup        // joins in progress
	admitting sync.Mutex            // serializes joins
	stall     atomic.Pointer[error] // the result of Stalled
	// upgradeWait is set while the node waits for the upgrade of others.
	upgradeWait atomic.Pointer[error]
}

// New returns a new [Service].
func New(d Deps) *Service {
	return &Service{Deps: d}
}

// livenessRenewer writes this node's liveness record and observes those of the others.
type livenessRenewer interface {
	Online(node string) bool
	Pause()
	Resume()
}

// Wait waits for the joins in progress, which stop when Deps.Ctx is done.
func (m *Service) Wait() { m.wg.Wait() }

// NewJoinKey creates a one-time join key.
func (m *Service) NewJoinKey(ctx context.Context, valid time.Duration) (api.JoinKey, error) {
	if valid == 0 {
		valid = time.Hour
	}
	if valid < time.Second || valid > 7*24*time.Hour {
		return api.JoinKey{}, model.Invalidf("valid", "%s is not a valid key lifetime; use one second to seven days",
			valid)
	}
	secret, stored := newSecret()
	stored.Expires, stored.By = time.Now().Add(valid).Unix(), m.Node
	k := joinkey.Key{
		Cluster: m.Cluster.Name, Fingerprint: m.CAFingerprint, ID: uuid.New().String(), Secret: secret,
		Expires: stored.Expires,
	}
	if m.Certs != nil {
		k.Fingerprint = certs.Fingerprint(m.Certs.CA()) // it changes when the CA is renewed
	}
	for _, n := range m.Roster.Nodes() {
		k.Addresses = append(k.Addresses, net.JoinHostPort(n.Mgmt, peer.APIPort),
			net.JoinHostPort(n.Cluster, peer.APIPort))
	}
	key := model.JoinPrefix + k.ID
	_, err := m.Store.Txn(ctx, store.Txn{
		If: []store.Cond{{Key: key}}, Then: []store.Op{store.Put(key, state.MustJSON(stored))},
	})
	if err != nil {
		return api.JoinKey{}, state.WriteError("create a join key", err)
	}
	return api.JoinKey{Key: k.Encode(), Fingerprint: k.Fingerprint, Addresses: k.Addresses, Expires: k.Expires}, nil
}

// Bootstrap writes the initial records of a new cluster. storages are sections of storage.cfg.
func (m *Service) Bootstrap(
	ctx context.Context, cluster model.Cluster, node model.Node, ca certs.Pair, storages ...string,
) error {
	node.MemberID = m.Store.MemberID()
	keyPEM, err := certs.EncodeKey(ca.Key)
	if err != nil {
		return err
	}
	values := map[string][]byte{
		model.ClusterKey:                   state.MustJSON(cluster),
		model.NodePrefix + node.Name:       state.MustJSON(node),
		state.CACertKey:                    certs.EncodeCert(ca.Cert),
		state.CAKeyKey:                     keyPEM,
		model.ConfigPrefix + "storage.cfg": []byte(strings.Join(storages, "\n")),
	}
	var t store.Txn
	for k, v := range values {
		t.If = append(t.If, store.Cond{Key: k})
		t.Then = append(t.Then, store.Put(k, v))
	}
	// A new store must elect itself leader before it accepts a write.
	tried := false
	return state.RetryNoQuorum(ctx, 15*time.Second, func() error {
		_, err := m.Store.Txn(ctx, t)
		if tried && errors.Is(err, store.ErrConflict) { // an attempt whose response was lost may have written them
			have, err := state.Read(ctx, m.Store, model.ClusterKey)
			if err != nil || bytes.Equal(have.Value, values[model.ClusterKey]) {
				return err
			}
		}
		tried = true
		return err
	})
}

// DropNode removes another node, which must be off and own no guests, from the store's members and deletes its records.
// It also replaces the ticket keys, which that node knows, and so logs out all users.
func (m *Service) DropNode(ctx context.Context, node string) error {
	if !m.Quorate() { // the cached list of its guests may be stale
		return state.WriteError("remove "+node, store.ErrNoQuorum)
	}
	if ids := m.Files.Of(node); len(ids) > 0 {
		return model.Errorf(model.ErrBusy, "%s still owns guests (%s); power it on and migrate them, or keep their "+
			"configurations for a later restore with `sauh cluster remove %[1]s --force`", node, state.JoinIDs(ids))
	}
	keys, err := m.Store.Get(ctx, state.TicketKeysKey, store.Linearizable)
	if err == nil || errors.Is(err, store.ErrNotFound) {
		removed, _ := m.Roster.Node(node) // an earlier attempt may have deleted the record
		remaining := slices.DeleteFunc(m.Roster.Nodes(), func(n model.Node) bool { return n.Name == node })
		if err := m.checkQuorumWithout(ctx, removed, remaining); err != nil {
			return err
		}
		err = m.deleteRecords(ctx, node, store.Txn{
			If:   []store.Cond{{Key: state.TicketKeysKey, Revision: keys.ModRevision}},
			Then: []store.Op{store.Put(state.TicketKeysKey, state.NewTicketKeys(time.Now()))},
		})
	}
	if err != nil {
		return state.WriteError("remove "+node, err)
	}
	id, err := m.MemberID(ctx, node)
	if err != nil || id == "" {
		return err
	}
	if err := m.Store.RemoveMember(ctx, id); err != nil {
		return fmt.Errorf("%s was removed from the cluster but is still a voting member of the configuration store "+
			"(run the command again): %w", node, err)
	}
	return nil
}

// deleteRecords deletes a node's member and liveness records in one transaction with the conditions and writes of
// extra. It fails if they change concurrently.
func (m *Service) deleteRecords(ctx context.Context, node string, extra store.Txn) error {
	var t store.Txn
	for _, key := range []string{model.NodePrefix + node, model.LivePrefix + node} {
		kv, err := m.Store.Get(ctx, key, store.Linearizable)
		if errors.Is(err, store.ErrNotFound) {
			t.If = append(t.If, store.Cond{Key: key})
			continue
		}
		if err != nil {
			return err
		}
		t.If = append(t.If, store.Cond{Key: key, Revision: kv.ModRevision})
		t.Then = append(t.Then, store.Delete(key))
	}
	if len(t.Then) == 0 {
		return nil
	}
	t.If = slices.DeleteFunc(t.If, func(c store.Cond) bool { // the caller's condition on a key takes precedence
		return slices.ContainsFunc(extra.If, func(other store.Cond) bool { return other.Key == c.Key })
	})
	t.If, t.Then = append(t.If, extra.If...), append(t.Then, extra.Then...)
	_, err := m.Store.Txn(ctx, t)
	return err
}

// MemberID returns a node's member ID in the store.
func (m *Service) MemberID(ctx context.Context, node string) (string, error) {
	members, err := m.Store.Members(ctx)
	if err != nil {
		return "", state.WriteError("look up "+node, err)
	}
	for _, x := range members {
		if x.Name == node {
			return x.ID, nil
		}
	}
	return "", nil
}

// Store is this node's member of the cluster's etcd, with its membership operations. See *etcd.Server for the methods.
type Store interface {
	store.Store
	storeMembers
	Quorate() bool
	LeaderName() string
	TransferLeadership(ctx context.Context) error
	Done() <-chan struct{}
	Err() error
	Close() error
}

// storeMembers lists and changes the store's members.
type storeMembers interface {
	MemberID() string
	Members(ctx context.Context) ([]etcd.Member, error)
	AddLearner(ctx context.Context, name string, peerURLs []string) (id string, err error)
	Promote(ctx context.Context, id string) error
	RemoveMember(ctx context.Context, id string) error
	UpdateMember(ctx context.Context, id string, peerURLs []string) error
}

// PeerURLs returns the URLs at which the store's members reach a node.
func PeerURLs(n model.Node) []string {
	return etcd.PeerURLs(n.Addresses(), etcd.DefaultPeerPort)
}

// joinTimeout is how long a node has to become a voter after its request was accepted. After that, the admitting member
// rolls the join back.
const joinTimeout = 60 * time.Second

// Outcome says how a membership ended. It begins with one of the constants, and is stored in that form.
type Outcome string

const (
	hasLeft    Outcome = "left cluster"             // at its own request
	Removed    Outcome = "was removed from cluster" // by another node
	Superseded Outcome = "must join again"          // the cluster was recovered without it after a loss of quorum
)

// Involuntary reports whether the cluster continues without the node, which did not ask to leave it.
func (o Outcome) Involuntary() bool {
	return strings.HasPrefix(string(o), string(Removed)) || strings.HasPrefix(string(o), string(Superseded))
}

// OnlineError refuses the removal of a node that is running.
func OnlineError(node string) error {
	return model.Errorf(model.ErrBusy, "node %s is online; run `sauh cluster leave` on it, or power it off first; "+
		"a node that was just powered off counts as online for a few more seconds", node)
}
