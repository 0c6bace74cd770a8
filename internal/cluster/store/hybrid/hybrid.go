// Package hybrid is a node's access to the store (the cluster's etcd): an embedded member while the node has a vote,
// and a client of the voters otherwise. The role changes while the store is in use, and transactions and watches
// continue across the change.
//
// Invariant: a member ID is never started again without its data. Only a directory with the client marker file is ever
// emptied, and any member data in it belongs to a learner that has never voted. Start reading with [Open].
package hybrid

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/cluster/dump"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/cluster/store/remote"
)

// Config describes a node's store.
type Config struct {
	// Member configures the embedded member. Its name, data directory, slowdown and logger apply to the client, too.
	Member  etcd.Config
	Network remote.Network
	// Verify asks the other nodes whether this one is still in the cluster. It returns the IDs of the store's members,
	// etcd.ErrRemoved, or another error if no node with quorum responds.
	Verify func(ctx context.Context) (memberIDs []string, err error)
	// Fallback, if not nil, returns the newest copy of the configuration for a client that reaches no voter and has
	// no cache.
	Fallback func() (dump.Dump, error)
}

// Store implements store.Store. It is safe for concurrent use.
type Store struct {
	*etcd.Writer
	cfg Config
	log *slog.Logger

	current   atomic.Pointer[backend]
	damage    atomic.Pointer[string]
	suspended atomic.Bool
	// roleMu is held while the role or the data directory changes.
	roleMu sync.Mutex

	ctx      context.Context //nolint:containedctx // ends with Close or the store's end
	stop     context.CancelCauseFunc
	routines sync.WaitGroup
	closed   sync.Once
}

// backend is the store in one role: either server and service, or client.
type backend struct {
	server  *etcd.Server
	service *remote.Service
	client  *remote.Client

	ctx    context.Context //nolint:containedctx // ends when another backend has replaced this one
	cancel context.CancelFunc
}

// common is what members and clients both provide.
type common interface {
	etcd.Transport
	remote.Membership
	Get(ctx context.Context, key string, r store.Read) (store.KV, error)
	List(ctx context.Context, prefix string, r store.Read) ([]store.KV, int64, error)
	LeaderName() string
}

func (b *backend) common() common {
	if b.server != nil {
		return b.server
	}
	return b.client
}

// Open starts the store in the role that its data directory records. A member whose data is damaged starts as a
// client, and so does one whose disk is full. Open does not wait for quorum.
func Open(ctx context.Context, cfg Config) (*Store, error) {
	s := &Store{cfg: cfg, log: cfg.Member.Logger}
	if s.log == nil {
		s.log = slog.New(slog.DiscardHandler)
	}
	s.ctx, s.stop = context.WithCancelCause(context.Background())
	s.Writer = etcd.NewWriter(s.ctx, cfg.Member.Name, cfg.Member.Slowdown, s)
	if err := s.start(ctx); err != nil {
		s.stop(store.ErrClosed)
		return nil, err
	}
	s.routines.Go(s.supervise)
	return s, nil
}

func (s *Store) withSlowdown(d time.Duration) time.Duration {
	return d * time.Duration(max(s.cfg.Member.Slowdown, 1))
}

// Member returns the embedded member, nil on a client.
func (s *Store) Member() *etcd.Server { return s.current.Load().server }

// Damage describes the damage that made this node discard its member, or returns "" once it has recovered.
func (s *Store) Damage() string {
	if text := s.damage.Load(); text != nil {
		return *text
	}
	return ""
}

// read runs one read within the time limits of store.Store.
func (s *Store) read(ctx context.Context, f func(context.Context, common) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	for s.ctx.Err() == nil {
		b := s.current.Load()
		err := s.readFrom(ctx, b, f)
		failed := errors.Is(err, store.ErrNoQuorum) || errors.Is(err, store.ErrClosed)
		switch {
		case !failed:
			return err
		case ctx.Err() != nil:
			return ctx.Err()
		case b.ctx.Err() != nil: // the role has changed; retry
		case errors.Is(err, store.ErrClosed): // the role is about to change
			return store.ErrNoQuorum
		default:
			return err
		}
	}
	return store.ErrClosed
}

func (s *Store) readFrom(ctx context.Context, b *backend, f func(context.Context, common) error) error {
	if b.server != nil {
		return f(ctx, b.server)
	}
	ctx, cancel := s.WithRequestTimeout(ctx)
	defer cancel()
	defer context.AfterFunc(b.ctx, cancel)()
	return f(ctx, b.client)
}

// Get implements store.Store.
func (s *Store) Get(ctx context.Context, key string, r store.Read) (kv store.KV, err error) {
	err = s.read(ctx, func(ctx context.Context, c common) (err error) {
		kv, err = c.Get(ctx, key, r)
		return err
	})
	return kv, err
}

// List implements store.Store.
func (s *Store) List(ctx context.Context, prefix string, r store.Read) (kvs []store.KV, revision int64, err error) {
	err = s.read(ctx, func(ctx context.Context, c common) (err error) {
		kvs, revision, err = c.List(ctx, prefix, r)
		return err
	})
	return kvs, revision, err
}

// Attempt implements etcd.Transport.
func (s *Store) Attempt(ctx context.Context, a etcd.Attempt) (etcd.Outcome, error) {
	out, err := s.current.Load().common().Attempt(ctx, a)
	if errors.Is(err, store.ErrClosed) {
		err = store.ErrNoQuorum // the next attempt uses the next role
	}
	return out, err
}

// LeaderChanged implements etcd.Transport.
func (s *Store) LeaderChanged() <-chan struct{} { return s.current.Load().common().LeaderChanged() }

// Quorate reports whether this node knows a leader, or reaches a voter that does.
func (s *Store) Quorate() bool { return s.ctx.Err() == nil && s.current.Load().common().Quorate() }

// LeaderName returns the name of the leader, or "" if there is none.
func (s *Store) LeaderName() string { return s.current.Load().common().LeaderName() }

// MemberID returns the ID of this node's member, or "" on a client.
func (s *Store) MemberID() string {
	if m := s.Member(); m != nil {
		return m.MemberID()
	}
	return ""
}

// TransferLeadership hands the leadership to another voter. It does nothing unless this node is the leader.
func (s *Store) TransferLeadership(ctx context.Context) error {
	if m := s.Member(); m != nil {
		return m.TransferLeadership(ctx)
	}
	return nil
}

// Members implements remote.Membership.
func (s *Store) Members(ctx context.Context) ([]etcd.Member, error) {
	return s.current.Load().common().Members(ctx)
}

// AddLearner implements remote.Membership.
func (s *Store) AddLearner(ctx context.Context, name string, peerURLs []string) (string, error) {
	return s.current.Load().common().AddLearner(ctx, name, peerURLs)
}

// Promote implements remote.Membership.
func (s *Store) Promote(ctx context.Context, id string) error {
	return s.current.Load().common().Promote(ctx, id)
}

// RemoveMember implements remote.Membership. It ignores the empty ID, which MemberID returns on a client.
func (s *Store) RemoveMember(ctx context.Context, id string) error {
	if id == "" {
		return nil
	}
	return s.current.Load().common().RemoveMember(ctx, id)
}

// UpdateMember implements remote.Membership.
func (s *Store) UpdateMember(ctx context.Context, id string, peerURLs []string) error {
	return s.current.Load().common().UpdateMember(ctx, id, peerURLs)
}

// Serve answers a request of another node's client. The caller has authenticated that node.
func (s *Store) Serve(w http.ResponseWriter, r *http.Request, node string) {
	if b := s.current.Load(); b.service != nil {
		b.service.Serve(w, r, node)
		return
	}
	remote.Refuse(w)
}

// Done is closed when the store has stopped: by Close, because the node was removed from the cluster, or because its
// member could not continue. The caller still calls Close.
func (s *Store) Done() <-chan struct{} { return s.ctx.Done() }

// Err returns why Done is closed: nil after Close, etcd.ErrRemoved, or the member's error.
func (s *Store) Err() error {
	if err := context.Cause(s.ctx); !errors.Is(err, store.ErrClosed) {
		return err
	}
	return nil
}

// Close stops the store and ends all watches with store.ErrClosed. It is idempotent.
func (s *Store) Close() (err error) {
	s.closed.Do(func() {
		s.stop(store.ErrClosed)
		s.roleMu.Lock() // s.ctx aborts a role change in progress
		b := s.current.Load()
		s.roleMu.Unlock()
		s.routines.Wait()
		if b.server != nil {
			b.service.Close()
			if err = b.server.Close(); err != nil {
				err = fmt.Errorf("stop the store member: %w", err)
			}
		}
	})
	return err
}
