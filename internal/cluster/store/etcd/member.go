package etcd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// memberPoll is the polling interval for conditions for which etcd has no notification.
const memberPoll = 100 * time.Millisecond

// Member is one member of the store's cluster.
type Member struct {
	ID       string // hexadecimal
	Name     string // "" until it was started
	PeerURLs []string
	Learner  bool // has no vote yet
}

// MemberID returns this member's ID in hexadecimal.
func (s *Server) MemberID() string { return s.etcd.Server.MemberID().String() }

// LeaderName returns the name of the leader, or "" if there is none.
func (s *Server) LeaderName() string {
	if m := s.etcd.Server.Cluster().Member(s.etcd.Server.Leader()); m != nil {
		return m.Name
	}
	return ""
}

// Quorate reports whether this member knows a leader. It reflects a loss within two election timeouts (2 s).
func (s *Server) Quorate() bool { return s.etcd.Server.Leader() != 0 && s.ctx.Err() == nil }

// Members returns this member's view of the member list, sorted by name. It works without quorum.
func (s *Server) Members(ctx context.Context) ([]Member, error) {
	if err := ctx.Err(); err != nil {
		return nil, fmt.Errorf("list members: %w", err)
	}
	var members []Member
	for _, m := range s.etcd.Server.Cluster().Members() {
		members = append(members, memberOf(m))
	}
	slices.SortFunc(members, func(a, b Member) int { return strings.Compare(a.Name+"/"+a.ID, b.Name+"/"+b.ID) })
	return members, nil
}

func memberOf(m *membership.Member) Member {
	return Member{ID: m.ID.String(), Name: m.Name, PeerURLs: slices.Clone(m.PeerURLs), Learner: m.IsLearner}
}

// InitialMembers builds Config.Initial for a joining member with the given name and peerURLs. members is the result of
// Members after AddLearner.
func InitialMembers(members []Member, name string, peerURLs []string) map[string][]string {
	initial := map[string][]string{name: peerURLs}
	for _, m := range members {
		switch {
		case sameURLs(m.PeerURLs, peerURLs):
		case m.Name == "": // added but never started; etcd needs it listed under some name
			initial["member-"+m.ID] = m.PeerURLs
		default:
			initial[m.Name] = m.PeerURLs
		}
	}
	return initial
}

func sameURLs(a, b []string) bool {
	return slices.Equal(slices.Sorted(slices.Values(a)), slices.Sorted(slices.Values(b)))
}

// AddLearner adds a member without a vote. It is idempotent until the new member has started. etcd refuses membership
// changes until all voters have been connected for 5 s, and AddLearner waits for that until ctx is done.
//
// Errors: model.ErrExists if a member has that name or one of the URLs, model.ErrBusy if too many are joining or the
// wait timed out, and model.ErrNoQuorum.
func (s *Server) AddLearner(ctx context.Context, name string, peerURLs []string) (string, error) {
	if id, err := s.findUnstarted(ctx, name, peerURLs); err != nil || id != "" {
		return id, err
	}
	var id string
	err := s.poll(ctx, func(ctx context.Context) error {
		resp, err := s.client.MemberAddAsLearner(ctx, peerURLs)
		if err == nil {
			id = strconv.FormatUint(resp.Member.ID, 16)
		}
		return err
	}, rpctypes.ErrUnhealthy)
	if errors.Is(err, model.ErrExists) { // an attempt whose response was lost
		return s.findUnstarted(ctx, name, peerURLs)
	}
	if err != nil {
		return "", fmt.Errorf("add member %s: %w", name, err)
	}
	return id, nil
}

// findUnstarted returns the ID of the member if it was added but never started. It returns model.ErrExists if another
// member has its name or one of its URLs.
func (s *Server) findUnstarted(ctx context.Context, name string, peerURLs []string) (string, error) {
	members, err := s.Members(ctx)
	if err != nil {
		return "", err
	}
	for _, m := range members {
		if m.Name == "" && sameURLs(m.PeerURLs, peerURLs) {
			return m.ID, nil
		}
		if m.Name == name {
			return "", model.Errorf(model.ErrExists, "store member %s already exists: remove that node first", name)
		}
		for _, u := range peerURLs {
			if slices.Contains(m.PeerURLs, u) {
				return "", model.Errorf(model.ErrExists,
					"store member %s already uses %s: give the new node a different address", m.Name, u)
			}
		}
	}
	return "", nil
}

// Promote makes a learner a voter, waiting until it has caught up or ctx is done. It is idempotent. Errors:
// model.ErrNotFound, model.ErrBusy if it did not catch up in time, model.ErrNoQuorum.
func (s *Server) Promote(ctx context.Context, id string) error {
	n, err := parseID(id)
	if err != nil {
		return err
	}
	err = s.poll(ctx, func(ctx context.Context) error {
		_, err := s.client.MemberPromote(ctx, n)
		if errors.Is(clientError(err), rpctypes.ErrMemberNotLearner) {
			return nil
		}
		return err
	}, rpctypes.ErrMemberLearnerNotReady, rpctypes.ErrUnhealthy)
	if err != nil {
		return fmt.Errorf("promote member %s: %w", id, err)
	}
	return nil
}

// RemoveMember removes a member, which may be this one. It is idempotent. It waits until the voters have been connected
// for 5 s. Errors: model.ErrBusy if the remaining members would have no connected majority, model.ErrNoQuorum.
func (s *Server) RemoveMember(ctx context.Context, id string) error {
	n, err := parseID(id)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, healthWait)
	defer cancel()
	err = s.poll(ctx, func(ctx context.Context) error {
		_, err := s.client.MemberRemove(ctx, n)
		if errors.Is(clientError(err), rpctypes.ErrMemberNotFound) {
			return nil
		}
		return err
	}, rpctypes.ErrUnhealthy)
	if errors.Is(err, store.ErrClosed) && id == s.MemberID() && s.stoppedAsRemoved(ctx) {
		return nil // the others rejected it before it received the response
	}
	if err != nil {
		return fmt.Errorf("remove member %s: %w", id, err)
	}
	return nil
}

// stoppedAsRemoved waits for the member to stop, and reports whether it was removed.
func (s *Server) stoppedAsRemoved(ctx context.Context) bool {
	select {
	case <-s.done:
		return errors.Is(s.Err(), ErrRemoved)
	case <-ctx.Done():
		return false
	}
}

func parseID(id string) (uint64, error) {
	n, err := strconv.ParseUint(id, 16, 64)
	if err != nil {
		return 0, model.Invalidf("member", "%q is not a valid member ID", id)
	}
	return n, nil
}

// changeTimeout bounds one attempt to change the membership, which a promotion forwards to the leader.
const changeTimeout = 2 * time.Second

// healthWait exceeds the 5 s for which etcd requires voters to have been connected.
const healthWait = 6 * time.Second

// poll calls change until it succeeds, fails permanently, or ctx is done. The errors in waitFor are retried, and the
// last one is returned at the timeout.
func (s *Server) poll(ctx context.Context, change func(context.Context) error, waitFor ...error) error {
	for {
		attempt, cancel := context.WithTimeout(ctx, changeTimeout)
		err := change(attempt)
		// Raft silently drops a membership change while another one is pending, so that the attempt times out.
		dropped := attempt.Err() != nil && s.etcd.Server.Leader() != 0
		cancel()
		if err == nil {
			return nil
		}
		if !dropped && !slices.ContainsFunc(waitFor, func(w error) bool { return errors.Is(clientError(err), w) }) {
			return memberError(err)
		}
		if !wait.Sleep(ctx, memberPoll) {
			return memberError(err)
		}
	}
}

func memberError(err error) error {
	switch e := clientError(err); {
	case errors.Is(e, rpctypes.ErrMemberNotFound):
		return fmt.Errorf("member %w", model.ErrNotFound)
	case errors.Is(e, rpctypes.ErrMemberExist), errors.Is(e, rpctypes.ErrPeerURLExist):
		return fmt.Errorf("member %w", model.ErrExists)
	case errors.Is(e, rpctypes.ErrTooManyLearners):
		return model.Errorf(model.ErrBusy, "%d nodes are currently joining: retry when they have finished", maxLearners)
	case errors.Is(e, rpctypes.ErrMemberNotEnoughStarted):
		return model.Errorf(model.ErrBusy, "too few members are running for this change: start the other members first")
	case errors.Is(e, rpctypes.ErrUnhealthy):
		return model.Errorf(model.ErrBusy,
			"the remaining members would lose quorum without this member: start them first and wait 5 s")
	case errors.Is(e, rpctypes.ErrMemberLearnerNotReady):
		return model.Errorf(model.ErrBusy, "the new member has not caught up yet")
	case isTransient(err):
		return model.ErrNoQuorum
	}
	return translate(err)
}

// TransferLeadership hands the leadership to the voter that has been connected longest. It does nothing unless this
// member is the leader.
func (s *Server) TransferLeadership(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("transfer leadership: %w", err)
	}
	if err := s.etcd.Server.TryTransferLeadershipOnShutdown(); err != nil {
		return fmt.Errorf("transfer leadership: %w", memberError(err))
	}
	return nil
}
