package remote

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

// The timeouts of a client's requests, before Config.Slowdown is applied.
const (
	// overdueAfter is how long a voter may take before further requests go to another one. It is shorter than the
	// interval at which a transaction is resent.
	overdueAfter = 350 * time.Millisecond
	// responseTimeout is how long a poll or a read waits for a response to begin. It grows up to fourfold after
	// failures. bodyTimeout is how long a response that has begun may stall.
	responseTimeout = time.Second
	bodyTimeout     = 8 * time.Second
	retryPause      = 100 * time.Millisecond
)

// Network connects a client to the agents (Sauh's per-node daemons) of other nodes.
type Network interface {
	// Nodes returns the other nodes: those that are believed to vote, and the rest.
	Nodes() (voters, others []string)
	// Post sends a request to the [Service] of a node.
	Post(ctx context.Context, node string, body io.Reader) (*http.Response, error)
	// Disconnect closes the idle connections to a node that did not respond.
	Disconnect(node string)
}

// selector chooses the voter for the next request. A client stays with one voter until that fails.
type selector struct {
	mu      sync.Mutex
	current string
	failed  map[string]time.Time // the last failure of each node that has not answered since
}

func newSelector() *selector {
	return &selector{failed: map[string]time.Time{}}
}

// pick returns "" if no other node is known.
func (s *selector) pick(n Network) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current != "" {
		return s.current
	}
	voters, others := n.Nodes()
	voters = slices.Clone(voters)
	//nolint:gosec // spreads the load
	rand.Shuffle(len(voters), func(i, j int) { voters[i], voters[j] = voters[j], voters[i] })
	older := func(a, b string) int { return s.failed[a].Compare(s.failed[b]) }
	// When every voter has failed, the list may be outdated: one request in four tries another node.
	candidates := voters
	//nolint:gosec // as above
	if len(others) > 0 && (len(voters) == 0 || !s.failed[slices.MinFunc(voters, older)].IsZero() && rand.IntN(4) == 0) {
		candidates = others
	}
	if len(candidates) > 0 {
		s.current = slices.MinFunc(candidates, older)
	}
	return s.current
}

func (s *selector) fail(node string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failed[node] = time.Now(); s.current == node {
		s.current = ""
	}
}

func (s *selector) succeed(node string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.failed, node)
	if s.current == "" || !s.failed[s.current].IsZero() {
		s.current = node
	}
}

// errNoResponse is the cause of a request that timed out.
var errNoResponse = errors.New("no response")

// call sends one request to the current voter and applies the changes in the response. Every failure to get an answer
// from a voter with quorum is store.ErrNoQuorum. timeout bounds the wait for the response to begin.
func (c *Client) call(ctx context.Context, req request, timeout time.Duration) (*response, error) {
	node := c.voters.pick(c.cfg.Network)
	if node == "" {
		return nil, store.ErrNoQuorum
	}
	req.After, _ = c.replica.syncedPosition()
	hold := time.Duration(req.HoldMS) * time.Millisecond
	overdue := time.AfterFunc(hold+c.withSlowdown(overdueAfter), func() { c.voters.fail(node) })
	resp, err := c.exchange(ctx, node, req, hold+timeout)
	overdue.Stop()
	if err != nil && ctx.Err() == nil {
		c.voters.fail(node)
		c.cfg.Network.Disconnect(node)
		c.cfg.Log.Debug("store request failed", "node", node, "err", err)
	}
	if err != nil {
		return nil, store.ErrNoQuorum
	}
	if resp.Error != "" {
		if err = model.FromKind(resp.Kind, resp.Error); errors.Is(err, store.ErrNoQuorum) {
			c.voters.fail(node)
		}
		return nil, err
	}
	c.replica.update(resp)
	// A replica that waits for a snapshot is outdated, so the client does not report quorum, although its writes
	// succeed.
	if revision, _ := c.replica.syncedPosition(); resp.Leader == "" {
		c.voters.fail(node)
	} else if c.voters.succeed(node); revision >= max(resp.Current, 1) {
		c.contact.Store(&contact{time.Now(), resp.Leader})
	}
	return resp, nil
}

func (c *Client) exchange(ctx context.Context, node string, req request, timeout time.Duration) (*response, error) {
	body, err := json.Marshal(req)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timer := time.AfterFunc(timeout, func() { cancel(errNoResponse) })
	defer timer.Stop()
	r, err := c.cfg.Network.Post(ctx, node, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	defer r.Body.Close()
	if r.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("status %s", r.Status)
	}
	data, err := io.ReadAll(timedReader{r.Body, timer, c.withSlowdown(bodyTimeout)})
	if err != nil {
		return nil, err
	}
	resp := new(response)
	return resp, json.Unmarshal(data, resp)
}

// timedReader restarts a timer before each read.
type timedReader struct {
	from    io.Reader
	timer   *time.Timer
	timeout time.Duration
}

func (r timedReader) Read(p []byte) (int, error) {
	r.timer.Reset(r.timeout)
	return r.from.Read(p)
}
