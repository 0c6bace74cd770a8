// Package voting manages which nodes are voters, that is, run an etcd member. The other nodes are clients of the
// voters. The package connects a node to the voters, and makes it a voter when there is a vacancy.
//
// [Directory] is the network of the node's store client. [Controller] carries out the decisions of core/voters and
// keeps the votes in the node records equal to etcd's member list, which is authoritative.
package voting

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/cluster/store/remote"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/voters"
	"sauh.dev/sauh/internal/host/wait"
)

// Store is the node's store; *hybrid.Store describes the methods.
type Store interface {
	store.Store
	remote.Membership
	Quorate() bool
	LeaderName() string
	MemberID() string
	StartMember(ctx context.Context, members []etcd.Member) error
	ClearDamage() error
	Suspended() bool
}

// Deps are the dependencies of [Controller].
type Deps struct {
	Node   string
	Log    *slog.Logger
	Store  Store
	Cache  *storecache.Cache
	Online func(node string) bool
	// Every is the interval of the checks.
	Every time.Duration
	// ReplaceAfter is how long a voter must be offline before it is replaced. It is also how long a less suitable node
	// waits for each better one, and how long a node pauses after a failed attempt.
	ReplaceAfter time.Duration
}

// ReplaceLeases is the usual [Deps.ReplaceAfter], in leases.
const ReplaceLeases = 6

// swapPauses times [Deps.ReplaceAfter] is how long a node that could not start its etcd member waits before it replaces
// a working voter again. Each attempt costs the cluster a vote for a while.
const swapPauses = 60

// changeTimeout bounds one attempt to take a vote, which includes copying the store.
const changeTimeout = 5 * time.Minute

// Controller manages this node's vote.
type Controller struct {
	Deps

	offlineSince  map[string]time.Time // since when each node has been offline while this one had quorum
	wantedSince   time.Time            // since when this node should take a vote; zero if it should not
	pausedUntil   time.Time            // no attempt is made before this time
	noStaleMember bool                 // etcd is known to list no stale member for this node
	lastErr       string

	swapPausedUntil time.Time // no working voter is replaced before this time
}

// New returns a new [Controller]. It starts nothing.
func New(d Deps) *Controller { return &Controller{Deps: d, offlineSince: map[string]time.Time{}} }

// Run checks the votes until ctx is done.
func (c *Controller) Run(ctx context.Context) {
	for ctx.Err() == nil {
		err := c.check(ctx, time.Now())
		if err != nil && ctx.Err() == nil && err.Error() != c.lastErr && !errors.Is(err, store.ErrConflict) {
			c.lastErr = err.Error()
			c.Log.Warn("cannot update the voters yet", "err", err)
		}
		wait.Sleep(ctx, c.Every)
	}
}

func (c *Controller) check(ctx context.Context, now time.Time) error {
	// Suspended means that this node's etcd member is stopped until its disk has free space.
	quorate, suspended := c.Store.Quorate(), c.Store.Suspended()
	if !quorate || suspended {
		clear(c.offlineSince)
		c.wantedSince = time.Time{}
	}
	if !quorate {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	// The records are read before the members, so that they are never corrected from an older list.
	records, err := storecache.List[model.Node](c.Cache.Snapshot(), model.NodePrefix)
	if _, ok := records[c.Node]; err != nil || !ok {
		return err
	}
	if self := records[c.Node]; suspended || self.Value.Suspended {
		n := self.Value
		n.Suspended = suspended
		return c.update(ctx, self, n)
	}
	if id := c.Store.MemberID(); id != "" {
		c.noStaleMember, c.wantedSince = false, time.Time{}
		clear(c.offlineSince)
		return c.checkMember(ctx, id, records)
	}
	if !c.noStaleMember || records[c.Node].Value.Votes > 0 {
		return c.removeOwnMember(ctx, records[c.Node])
	}
	return c.checkClient(ctx, now, records)
}

// checkMember completes this node's promotion and corrects its record. The leader corrects all records.
func (c *Controller) checkMember(
	ctx context.Context, id string, records map[string]storecache.Record[model.Node],
) error {
	members, err := c.Store.Members(ctx)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(members, func(m etcd.Member) bool { return m.ID == id && m.Learner }) {
		if err := c.Store.Promote(ctx, id); err != nil {
			return err
		}
		c.Log.Info("this node is now a voter")
		return nil
	}
	leader := c.Store.LeaderName() == c.Node
	for name, r := range records {
		if leader || name == c.Node {
			err = errors.Join(err, c.recordVote(ctx, r, members))
		}
	}
	return err
}

func (c *Controller) recordVote(ctx context.Context, r storecache.Record[model.Node], members []etcd.Member) error {
	n := r.Value
	m, ok := memberOf(n, members)
	if n.Votes, n.MemberID = 0, ""; ok && m.Learner {
		n.MemberID = r.Value.MemberID
	} else if ok {
		n.Votes, n.MemberID = 1, m.ID
	}
	return c.update(ctx, r, n)
}

// update replaces a node's record unless it equals n.
func (c *Controller) update(ctx context.Context, r storecache.Record[model.Node], n model.Node) error {
	if n == r.Value {
		return nil
	}
	key := model.NodePrefix + n.Name
	_, err := c.Store.Txn(ctx, store.Txn{
		If: []store.Cond{{Key: key, Revision: r.Revision}}, Then: []store.Op{store.Put(key, state.MustJSON(n))},
	})
	return err
}

func peerURLs(n model.Node) []string { return etcd.PeerURLs(n.Addresses(), etcd.DefaultPeerPort) }

// memberOf finds a node's etcd member. One that has not started yet has no name, and is matched by its peer URL.
func memberOf(n model.Node, members []etcd.Member) (etcd.Member, bool) {
	for _, m := range members {
		if m.Name == n.Name || m.Name == "" && slices.Contains(m.PeerURLs, peerURLs(n)[0]) {
			return m, true
		}
	}
	return etcd.Member{}, false
}

// removeOwnMember removes this node's stale etcd member while the node runs as a client, because its data was damaged
// or it never caught up.
func (c *Controller) removeOwnMember(ctx context.Context, self storecache.Record[model.Node]) error {
	members, err := c.Store.Members(ctx)
	if err != nil {
		return err
	}
	if m, ok := memberOf(self.Value, members); ok {
		if err := c.Store.RemoveMember(ctx, m.ID); err != nil {
			return err
		}
	}
	c.noStaleMember = true
	return c.recordVote(ctx, self, nil)
}

// checkClient makes this node, which has no etcd member, a voter if one is needed and it is this node's turn. It
// decides from the cached node records first, which costs no request.
func (c *Controller) checkClient(
	ctx context.Context, now time.Time, records map[string]storecache.Record[model.Node],
) error {
	nodes := c.observe(now, records)
	d, ok := voters.Decide(c.Node, nodes)
	if !ok {
		c.wantedSince = time.Time{}
		if countVoters(records) >= voters.Max {
			return c.Store.ClearDamage()
		}
		return nil
	}
	if c.wantedSince.IsZero() {
		c.wantedSince = now
	}
	if !c.waitedLongEnough(now, d) {
		return nil
	}
	members, err := c.Store.Members(ctx)
	if err != nil {
		return err
	}
	ids := map[string]string{}
	for i, n := range nodes {
		m, ok := memberOf(records[n.Name].Value, members)
		nodes[i].Member, nodes[i].Learner, ids[n.Name] = ok, m.Learner, m.ID
	}
	if d, ok = voters.Decide(c.Node, nodes); !ok || !c.waitedLongEnough(now, d) {
		return nil
	}
	c.wantedSince = time.Time{}
	if err := c.takeVote(ctx, d, ids, records[c.Node].Value); err != nil {
		c.noStaleMember = false
		if !errors.Is(err, errVoteTaken) && !errors.Is(err, store.ErrNoQuorum) && !errors.Is(err, model.ErrBusy) {
			c.pausedUntil = time.Now().Add(c.ReplaceAfter)
			if d.Swap {
				c.swapPausedUntil = time.Now().Add(swapPauses * c.ReplaceAfter)
			}
		}
		return err
	}
	return c.checkMember(ctx, c.Store.MemberID(), nil)
}

func countVoters(records map[string]storecache.Record[model.Node]) (n int) {
	for _, r := range records {
		n += r.Value.Votes
	}
	return n
}

// waitedLongEnough reports whether the more suitable nodes have had their time to take the vote: one period of
// ReplaceAfter for each of the d.Rank nodes that rank higher. Replacing a working voter (a swap) waits one more period,
// because administrators set the nodes' site and rack labels one by one.
func (c *Controller) waitedLongEnough(now time.Time, d voters.Decision) bool {
	waitPeriods := d.Rank
	if d.Swap {
		if now.Before(c.swapPausedUntil) {
			return false
		}
		waitPeriods++
	}
	return !now.Before(c.pausedUntil) && now.Sub(c.wantedSince) >= time.Duration(waitPeriods)*c.ReplaceAfter
}

// observe describes the nodes, and records since when they have been offline.
func (c *Controller) observe(now time.Time, records map[string]storecache.Record[model.Node]) []voters.Node {
	for name := range c.offlineSince {
		if _, ok := records[name]; !ok {
			delete(c.offlineSince, name)
		}
	}
	leader, nodes := c.Store.LeaderName(), make([]voters.Node, 0, len(records))
	for name, r := range records {
		n, online := r.Value, name == c.Node || c.Online(name) && !r.Value.Suspended
		if online {
			delete(c.offlineSince, name)
		} else if c.offlineSince[name].IsZero() {
			c.offlineSince[name] = now
		}
		nodes = append(nodes, voters.Node{
			Name: name, ID: n.ID, Site: n.Site, Rack: n.Rack, Witness: n.Witness, Member: n.Votes > 0,
			Leader: name == leader, Online: online, Ineligible: n.Leaving || n.Joining,
			Lost: !online && now.Sub(c.offlineSince[name]) >= c.ReplaceAfter,
		})
	}
	return nodes
}

var errVoteTaken = errors.New("another node took the free vote")

// takeVote removes the members that d names and starts this node's learner.
func (c *Controller) takeVote(ctx context.Context, d voters.Decision, ids map[string]string, self model.Node) error {
	for _, name := range d.Remove {
		c.Log.Info("replacing a voter", "voter", name, "online", d.Swap)
		if err := c.Store.RemoveMember(ctx, ids[name]); err != nil {
			return fmt.Errorf("take the vote of %s: %w", name, err)
		}
	}
	if _, err := c.Store.AddLearner(ctx, c.Node, peerURLs(self)); err != nil {
		return err
	}
	// If two nodes add themselves at once, at least the later one sees both.
	members, err := c.Store.Members(ctx)
	if err != nil {
		return err
	}
	if len(members) > voters.Max {
		return errVoteTaken
	}
	return c.Store.StartMember(ctx, members)
}
