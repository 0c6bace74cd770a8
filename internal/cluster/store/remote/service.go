package remote

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/core/model"
)

const (
	maxRequest = 8 << 20
	// serviceTimeout bounds the work for one request; clients usually give up sooner.
	serviceTimeout = 30 * time.Second
)

// Membership lists and changes the members of the store. The methods of etcd.Server describe it.
type Membership interface {
	Members(ctx context.Context) ([]etcd.Member, error)
	AddLearner(ctx context.Context, name string, peerURLs []string) (id string, err error)
	Promote(ctx context.Context, id string) error
	RemoveMember(ctx context.Context, id string) error
	UpdateMember(ctx context.Context, id string, peerURLs []string) error
}

// Voter is a member of the store; *etcd.Server is one.
type Voter interface {
	store.Store
	Membership
	Attempt(ctx context.Context, a etcd.Attempt) (etcd.Outcome, error)
	LeaderName() string // "" without quorum
}

// Service answers the requests that nodes without a vote (clients) send to one voter.
type Service struct {
	voter Voter
	feed  *feed

	ctx    context.Context //nolint:containedctx // ends with Close
	cancel context.CancelFunc
	start  sync.Once
	wg     sync.WaitGroup
}

// NewService returns the service of a voter. It costs nothing until the first request.
func NewService(v Voter) *Service {
	s := &Service{voter: v, feed: newFeed(v)}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// Close stops following the store.
func (s *Service) Close() {
	s.cancel()
	s.start.Do(func() {})
	s.wg.Wait()
}

// Refuse tells a client that this node cannot serve it, because it is not a voter or has no quorum.
func Refuse(w http.ResponseWriter) { reply(w, response{}, store.ErrNoQuorum) }

// Serve answers one request of the given node, which the caller has authenticated as a member of the cluster.
func (s *Service) Serve(w http.ResponseWriter, r *http.Request, node string) {
	var req request
	body, err := io.ReadAll(io.LimitReader(r.Body, maxRequest)) // to its end, so that a disconnect cancels r
	if err == nil {
		err = json.Unmarshal(body, &req)
	}
	if err != nil {
		reply(w, response{}, model.Invalidf("txn", "the request is malformed or exceeds %d bytes", maxRequest))
		return
	}
	if s.ctx.Err() != nil || s.voter.LeaderName() == "" {
		Refuse(w)
		return
	}
	s.start.Do(func() { s.wg.Go(func() { s.feed.run(s.ctx) }) })
	ctx, cancel := context.WithTimeout(r.Context(), serviceTimeout)
	defer cancel()
	defer context.AfterFunc(s.ctx, cancel)()

	var out response
	if req.Op == opPoll {
		err = s.poll(ctx, w, req, &out)
	} else if err = s.do(ctx, node, req, &out); err == nil && s.feed.waitForRevision(ctx, out.Current) {
		s.feed.addChanges(req.After, &out)
	}
	out.Leader = s.voter.LeaderName()
	reply(w, out, err)
}

func (s *Service) poll(ctx context.Context, w http.ResponseWriter, req request, out *response) error {
	now, err := revisionOf(ctx, s.voter, store.Local)
	if err != nil {
		return err
	}
	if !s.feed.waitForRevision(ctx, now) { // a feed that has just started
		return store.ErrNoQuorum
	}
	if !s.feed.covers(req.After) {
		_ = http.NewResponseController(w).Flush() // the client allows more time once the response has begun
		return s.feed.snapshot(ctx, out)
	}
	s.feed.waitForUrgent(ctx, req.After, time.Duration(req.HoldMS)*time.Millisecond)
	s.feed.addChanges(req.After, out)
	return nil
}

func (s *Service) do(ctx context.Context, node string, req request, out *response) (err error) {
	switch m := req.Member; req.Op {
	case opSync:
		out.Current, err = revisionOf(ctx, s.voter, store.Linearizable)
	case opAttempt:
		err = s.attempt(ctx, node, req.Attempt, out)
	case opMembers:
		err = s.members(ctx, out)
	case opAdd:
		m.ID, err = s.voter.AddLearner(ctx, m.Name, m.PeerURLs)
		out.Members = []member{m}
	case opPromote:
		err = s.voter.Promote(ctx, m.ID)
	case opRemove:
		err = s.voter.RemoveMember(ctx, m.ID)
	case opUpdate:
		err = s.voter.UpdateMember(ctx, m.ID, m.PeerURLs)
	default:
		err = model.Errorf(model.ErrUnavailable, "a voter does not support the store operation %q; upgrade all nodes",
			req.Op)
	}
	return err
}

func (s *Service) attempt(ctx context.Context, node string, wire *attempt, out *response) error {
	if wire == nil || !strings.HasPrefix(wire.Slot, model.AppliedPrefix+node+"/") {
		return model.Invalidf("txn", "the transaction does not use a slot of node %s", node)
	}
	a := wire.decode()
	if err := a.Txn.Validate(); err != nil {
		return err
	}
	o, err := s.voter.Attempt(ctx, a)
	out.Outcome, out.Current = outcome(o), o.Revision
	return err
}

// members does a linearizable read first, so that the list includes every change that was acknowledged before.
func (s *Service) members(ctx context.Context, out *response) error {
	if _, err := revisionOf(ctx, s.voter, store.Linearizable); err != nil {
		return err
	}
	members, err := s.voter.Members(ctx)
	for _, m := range members {
		out.Members = append(out.Members, member(m))
	}
	return err
}

func reply(w http.ResponseWriter, out response, err error) {
	if errors.Is(err, store.ErrClosed) || errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		err = store.ErrNoQuorum // the client then tries another voter
	}
	if err != nil {
		out = response{Kind: model.KindOf(err), Error: err.Error()}
	}
	_ = json.NewEncoder(w).Encode(out) // the client notices a truncated response
}
