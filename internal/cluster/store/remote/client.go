package remote

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/host/wait"
)

const (
	// pollHold is how long a voter delays the response to a poll if there are only routine changes (see isRoutine). It
	// is half the interval of lease renewals, so that the batching does not make a node appear to have missed one.
	pollHold = 500 * time.Millisecond
	// contactTTL is how long a client reports quorum after the last response from a voter with quorum. It allows for
	// one unresponsive voter.
	contactTTL = 2500 * time.Millisecond
	// memberTimeout bounds a change of the members, for which etcd can make a voter wait.
	memberTimeout = 15 * time.Second
)

// Config is what a [Client] needs.
type Config struct {
	Network  Network
	Slowdown int // see etcd.Config
	Log      *slog.Logger
}

// Client is the store (the cluster's etcd) on a node without a vote. It reads from an in-memory replica that it keeps
// up to date, and passes writes to a voter. It is an etcd.Transport, through which an etcd.Writer commits transactions.
// It is safe for concurrent use.
type Client struct {
	cfg     Config
	replica *replica
	voters  *selector
	contact atomic.Pointer[contact]
}

// contact is the last response of a voter with quorum.
type contact struct {
	at     time.Time
	leader string
}

// NewClient returns a client with an empty replica. [Client.Run] fills it.
func NewClient(cfg Config) *Client {
	return &Client{cfg: cfg, replica: newReplica(), voters: newSelector()}
}

func (c *Client) withSlowdown(d time.Duration) time.Duration {
	return d * time.Duration(max(c.cfg.Slowdown, 1))
}

// Seed provides keys for Local reads until a voter responds. It has no effect after that.
func (c *Client) Seed(kvs []store.KV, revision int64) { c.replica.seed(kvs, revision) }

// WaitSynchronized waits until the replica has been loaded from a voter, and reports whether that happened before ctx
// was done.
func (c *Client) WaitSynchronized(ctx context.Context) bool {
	return await(ctx, 1, c.replica.syncedPosition)
}

// LastEdit returns the revision of the last change other than lease renewals and load reports, or 0 before the first
// response.
func (c *Client) LastEdit() int64 { return c.replica.lastEdit() }

// Run keeps the replica up to date until ctx is done.
func (c *Client) Run(ctx context.Context) {
	for failures := 0; ctx.Err() == nil; {
		resp, err := c.call(ctx, request{Op: opPoll, HoldMS: c.withSlowdown(pollHold).Milliseconds()},
			c.pollTimeout(failures))
		if err == nil && resp.Leader != "" {
			failures = 0
			continue
		}
		wait.Sleep(ctx, time.Duration(min(failures, 3))*retryPause)
		failures++
	}
}

// pollTimeout returns the timeout of a poll after the given number of failures. It doubles after every five, because
// all voters may merely be slow, and starts over after 15, so that a network outage does not delay the reconnection.
func (c *Client) pollTimeout(failures int) time.Duration {
	return c.withSlowdown(responseTimeout) << (failures / 5 % 3)
}

// LeaderName is the name of the store's leader, "" without quorum.
func (c *Client) LeaderName() string {
	if last := c.contact.Load(); last != nil && time.Since(last.at) < c.withSlowdown(contactTTL) {
		return last.leader
	}
	return ""
}

// Quorate reports whether a voter with quorum has responded recently.
func (c *Client) Quorate() bool { return c.LeaderName() != "" }

// LeaderChanged implements etcd.Transport. A client does not learn of elections in time, and relies on resending.
func (c *Client) LeaderChanged() <-chan struct{} { return nil }

// Attempt implements etcd.Transport. After it, Local reads usually show the outcome.
func (c *Client) Attempt(ctx context.Context, a etcd.Attempt) (etcd.Outcome, error) {
	resp, err := c.call(ctx, request{Op: opAttempt, Attempt: attemptOf(a)}, serviceTimeout)
	if errors.Is(err, store.ErrNoQuorum) {
		wait.Sleep(ctx, retryPause/2) // the writer resends at once
	}
	if err != nil {
		return etcd.Outcome{}, err
	}
	return etcd.Outcome(resp.Outcome), nil
}

// prepare waits until the replica is fresh enough for a read. It returns store.ErrNoQuorum when ctx is done.
func (c *Client) prepare(ctx context.Context, r store.Read) error {
	if r == store.Local {
		if !await(ctx, 1, c.replica.position) {
			return store.ErrNoQuorum
		}
		return nil
	}
	for failures := 0; ctx.Err() == nil; failures++ {
		resp, err := c.call(ctx, request{Op: opSync}, c.withSlowdown(responseTimeout)<<min(failures, 2))
		if err == nil && await(ctx, resp.Current, c.replica.syncedPosition) {
			return nil
		}
		wait.Sleep(ctx, retryPause/2)
	}
	return store.ErrNoQuorum
}

// Get is like store.Store's, but retries until ctx is done and then returns store.ErrNoQuorum.
func (c *Client) Get(ctx context.Context, key string, r store.Read) (store.KV, error) {
	err := c.prepare(ctx, r)
	if err == nil {
		if kv, ok := c.replica.get(key); ok {
			return kv, nil
		}
		err = store.ErrNotFound
	}
	return store.KV{}, fmt.Errorf("read %s: %w", key, err)
}

// List is like store.Store's, with the same difference as Get.
func (c *Client) List(ctx context.Context, prefix string, r store.Read) ([]store.KV, int64, error) {
	if err := c.prepare(ctx, r); err != nil {
		return nil, 0, fmt.Errorf("list %s: %w", prefix, err)
	}
	kvs, revision := c.replica.list(prefix)
	return kvs, revision, nil
}

// Follow passes every change under prefix from revision from on to deliver. It returns deliver's error, that of ctx, or
// store.ErrCompacted.
func (c *Client) Follow(ctx context.Context, prefix string, from int64, deliver func(store.Batch) error) error {
	if !await(ctx, 1, c.replica.position) {
		return ctx.Err()
	}
	// The first revision of a store is empty.
	return c.replica.watch(ctx, prefix, max(from, 2), deliver)
}

// memberRequest sends a membership request, and retries with other voters if there is no response. All such requests
// are idempotent.
func (c *Client) memberRequest(ctx context.Context, op operation, m member) (resp *response, err error) {
	for range 3 {
		resp, err = c.call(ctx, request{Op: op, Member: m}, c.withSlowdown(memberTimeout))
		if !errors.Is(err, store.ErrNoQuorum) || ctx.Err() != nil || !c.Quorate() {
			break
		}
	}
	return resp, err
}

// Members implements [Membership]. Unlike a voter, a client needs quorum for it.
func (c *Client) Members(ctx context.Context) ([]etcd.Member, error) {
	resp, err := c.memberRequest(ctx, opMembers, member{})
	if err != nil {
		return nil, fmt.Errorf("list members: %w", err)
	}
	members := make([]etcd.Member, len(resp.Members))
	for i, m := range resp.Members {
		members[i] = etcd.Member(m)
	}
	return members, nil
}

// AddLearner implements [Membership].
func (c *Client) AddLearner(ctx context.Context, name string, peerURLs []string) (string, error) {
	resp, err := c.memberRequest(ctx, opAdd, member{Name: name, PeerURLs: peerURLs})
	if err != nil {
		return "", err
	}
	if len(resp.Members) != 1 {
		return "", fmt.Errorf("add member %s: the response has no member ID", name)
	}
	return resp.Members[0].ID, nil
}

// Promote implements [Membership].
func (c *Client) Promote(ctx context.Context, id string) error {
	_, err := c.memberRequest(ctx, opPromote, member{ID: id})
	return err
}

// RemoveMember implements [Membership].
func (c *Client) RemoveMember(ctx context.Context, id string) error {
	_, err := c.memberRequest(ctx, opRemove, member{ID: id})
	return err
}

// UpdateMember implements [Membership].
func (c *Client) UpdateMember(ctx context.Context, id string, peerURLs []string) error {
	_, err := c.memberRequest(ctx, opUpdate, member{ID: id, PeerURLs: peerURLs})
	return err
}
