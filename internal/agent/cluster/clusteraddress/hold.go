package clusteraddress

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/floating"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
)

const (
	// interval is the resolution of the timers. Most steps read only memory.
	interval = 50 * time.Millisecond
	// rankInterval is how soon a lost carrier is noticed.
	rankInterval = time.Second
	// storeTimeout is shorter than the address's lifetime, so that a lost request can be repeated in time.
	storeTimeout = time.Second
	// announceInterval repairs the ARP tables of neighbors that missed the first announcements.
	announceInterval = 10 * time.Second
	// retryAfter is how long a node stays ineligible after it failed to use the address.
	retryAfter = 30 * time.Second
	// certificateInterval is how soon a missing or expiring certificate is replaced.
	certificateInterval = time.Minute
)

// runner is the state of [Service.Run]. Only its goroutine uses the fields. Times are those of Deps.Clock.
type runner struct {
	*Service
	config floating.Config

	iface           string
	ifaceErr        error
	nextIfaceCheck  time.Duration
	failure         error // why the node could not use the address
	failedAt        time.Duration
	lastRenewal     renewalID
	lastRenewalSeen time.Duration

	// holderRevision is the revision at which this agent wrote itself as the holder, or 0.
	holderRevision int64
	// stop is not nil while the node serves the address.
	stop func()
	// the time of the lease renewal on which the address's lifetime is based
	renewed                                  time.Duration
	heldSince, lastAnnounced, certVerifiedAt time.Duration
}

// renewalID identifies one lease renewal of the holder, the node that has the cluster address.
type renewalID struct {
	node, boot string
	seq        uint64
}

// Run takes, holds and releases the cluster address, the floating IP address of the web UI and the API, until ctx is
// done. It then releases the address, so that another node can take it at once.
func (s *Service) Run(ctx context.Context) {
	r := &runner{Service: s}
	changed, unsubscribe := s.d.Cache.Subscribe(floating.Prefix)
	defer unsubscribe()
	for ctx.Err() == nil {
		if err := r.step(ctx); err != nil {
			s.d.Log.Debug("cluster address not updated; retrying", "err", err)
		}
		var tick <-chan time.Time
		if r.config.Address.IsValid() || r.stop != nil {
			tick = time.After(interval)
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-tick:
		}
	}
	if r.holderRevision != 0 {
		if err := r.release(context.WithoutCancel(ctx), r.holderRevision); err != nil {
			s.d.Log.Info("the cluster address will move when it has expired", "err", err)
		}
	}
}

func (r *runner) addr() netip.Addr { return r.config.Address.Addr() }

func (r *runner) step(ctx context.Context) error {
	snap := r.d.Cache.Snapshot()
	if c := state.ClusterAddressIn(snap); c != r.config {
		if c.Address != r.config.Address {
			if err := r.drop(); err != nil {
				return err
			}
		}
		r.config, r.failure, r.certVerifiedAt = c, nil, 0
	}
	if !r.config.Address.IsValid() || (state.Roster{Cache: r.d.Cache}).IsWitness(r.d.Node) {
		return nil
	}
	holder, _ := storecache.Get[floating.Holder](snap, floating.HolderKey) // a damaged record is replaced
	live, _ := storecache.Get[model.Live](snap, model.LivePrefix+holder.Value.Node)
	if now := (renewalID{holder.Value.Node, live.Value.BootID, live.Value.Seq}); now != r.lastRenewal {
		r.lastRenewal, r.lastRenewalSeen = now, r.d.Clock()
	}
	own := r.rank(snap)
	v := floating.View{
		Self: r.d.Node, Own: own.Rank, Holder: holder.Value.Node,
		Owned:      r.holderRevision != 0 && holder.Revision <= r.holderRevision,
		HolderLive: live.Value, SinceRenewal: r.d.Clock() - r.lastRenewalSeen,
	}
	if v.Owned { // the store cache may not have the record yet
		v.Holder, holder.Revision = r.d.Node, r.holderRevision
	}
	// A damaged candidate record is skipped until its node replaces it.
	candidates, _ := storecache.List[floating.Candidate](snap, floating.CandidatePrefix)
	for node, c := range candidates {
		if node != r.d.Node && r.d.Online(node) {
			v.Others = append(v.Others, c.Value.Rank)
		}
	}
	var err error
	switch floating.Decide(v, r.d.Timing) {
	case floating.Wait:
		err = r.drop()
	case floating.Take:
		err = r.take(ctx, holder.Revision, store.Cond{Key: model.LivePrefix + v.Holder, Revision: live.Revision})
	case floating.Hold:
		err = r.hold(ctx)
	case floating.Release:
		err = r.release(ctx, holder.Revision)
	}
	if published, ok := candidates[r.d.Node]; !ok || published.Value != own {
		key := floating.CandidatePrefix + r.d.Node
		kv, _ := snap.Get(key)
		_, writeErr := r.write(ctx, key, kv.ModRevision, state.MustJSON(own))
		err = errors.Join(err, writeErr)
	}
	return err
}

func (r *runner) rank(snap storecache.Snapshot) floating.Candidate {
	now := r.d.Clock()
	if now >= r.nextIfaceCheck {
		place, err := r.mgmtInterface()
		if err == nil && !place.Subnet.Contains(r.addr()) {
			err = fmt.Errorf("its management subnet %s does not contain the address", place.Subnet)
		}
		r.iface, r.ifaceErr, r.nextIfaceCheck = place.Interface, err, now+rankInterval
	}
	// a damaged record counts as none
	request, _ := storecache.Get[ha.NodeRequest](snap, model.HARequestPrefix+r.d.Node)
	mode, _ := storecache.Get[ha.NodeMode](snap, model.HANodePrefix+r.d.Node)
	live, _ := storecache.Get[model.Live](snap, model.LivePrefix+r.d.Node)
	switch {
	case r.ifaceErr != nil:
		return floating.Candidate{Rank: floating.Unable, Reason: r.ifaceErr.Error()}
	case r.failure != nil && now-r.failedAt < retryAfter:
		return floating.Candidate{Rank: floating.Unable, Reason: r.failure.Error()}
	case r.d.MgmtIsolated():
		return floating.Candidate{
			Rank: floating.ClusterNetworkOnly, Reason: "it hears no other node in the management network",
		}
	case mode.Revision != 0 && mode.Value.BootID == live.Value.BootID:
		return floating.Candidate{Rank: floating.Drained, Reason: "it is shutting down"}
	case request.Value.Maintenance:
		return floating.Candidate{Rank: floating.Drained, Reason: "it is in maintenance mode"}
	}
	return floating.Candidate{}
}

// fail makes the node ineligible for a while, so that another node gets the address.
func (r *runner) fail(err error) error {
	r.d.Log.Warn("this node cannot hold the cluster address", "err", err)
	r.failure, r.failedAt = err, r.d.Clock()
	return err
}

func (r *runner) write(
	ctx context.Context, key string, revision int64, value []byte, more ...store.Cond,
) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	return r.d.Store.Txn(ctx, store.Txn{
		If: append(more, store.Cond{Key: key, Revision: revision}), Then: []store.Op{store.Put(key, value)},
	})
}

// take writes this node as the holder, unless the previous one has renewed its lease since.
func (r *runner) take(ctx context.Context, revision int64, notRenewed store.Cond) (err error) {
	if r.d.Clock() >= r.d.Renewed()+r.d.Timing.Hold {
		return r.drop() // the lease renewal is too old for this node to hold the address
	}
	// no holder record: the configuration was restored, and the original cluster may still use the address
	if revision == 0 {
		if err := r.checkUnused(ctx, r.iface, r.addr()); err != nil {
			return r.fail(err)
		}
	}
	conds := []store.Cond{notRenewed}
	if r.lastRenewal.node == "" || r.lastRenewal.node == r.d.Node {
		conds = nil
	}
	if r.holderRevision, err = r.write(ctx, floating.HolderKey, revision,
		state.MustJSON(floating.Holder{Node: r.d.Node}),
		conds...); err != nil {
		r.holderRevision = 0
		return err
	}
	return r.hold(ctx)
}

// hold extends the address's lifetime after each renewal of the lease.
func (r *runner) hold(ctx context.Context) error {
	renewed := r.d.Renewed() // must be read before the holder record; see the invariant in core/floating
	until := renewed + r.d.Timing.Hold
	if r.stop != nil && renewed == r.renewed || until-r.d.Clock() < time.Second {
		return nil
	}
	bounded, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	holder, err := state.Read(bounded, r.d.Store, floating.HolderKey)
	if err != nil {
		return err
	}
	if holder.ModRevision != r.holderRevision {
		r.holderRevision = 0
		return r.drop()
	}
	if r.stop == nil {
		if r.stop, err = r.d.Serve(r.addr()); err != nil {
			return r.fail(err)
		}
		r.heldSince = r.d.Clock()
		r.d.Log.Info("this node holds the cluster address", "address", r.addr())
	}
	lifetime := (until - r.d.Clock()).Truncate(time.Second)
	if err := r.d.Host.Hold(r.iface, r.addr(), lifetime); err != nil {
		return r.fail(err)
	}
	now := r.d.Clock()
	// the process was paused meanwhile, so the lifetime may be too long
	if lifetime < time.Second || now+lifetime > until+maxDelay {
		return r.d.Host.Drop(r.addr())
	}
	r.renewed = renewed
	if now-r.heldSince < r.d.Timing.Hold || now-r.lastAnnounced >= announceInterval {
		r.lastAnnounced, err = now, r.d.Host.Announce(r.addr())
	}
	return errors.Join(err, r.keepCertificate(ctx))
}

// maxDelay is how long adding the address to the interface may take. floating.Timing leaves a margin for it.
const maxDelay = 200 * time.Millisecond

func (r *runner) keepCertificate(ctx context.Context) error {
	if r.certVerifiedAt != 0 && r.d.Clock()-r.certVerifiedAt < certificateInterval && r.Certificate() != nil {
		return nil
	}
	snap := r.d.Cache.Snapshot()
	old, _ := snap.Get(CertificateKey)
	config, _ := snap.Get(floating.ConfigKey)
	c := state.ClusterAddressIn(snap)
	if !c.Address.IsValid() {
		return nil
	}
	next, err := r.currentCertificate(old.Value, c)
	if err == nil && !bytes.Equal(next, old.Value) {
		_, err = r.write(ctx, CertificateKey, old.ModRevision, next, store.Cond{
			Key: floating.ConfigKey, Revision: config.ModRevision,
		})
	}
	if err == nil {
		r.certVerifiedAt = r.d.Clock()
	}
	return err
}

// drop removes the address from this node. It closes the connections first, so that their clients notice and reconnect.
func (r *runner) drop() error {
	if r.stop == nil {
		return nil
	}
	r.stop()
	r.stop = func() {}
	if err := r.d.Host.Drop(r.addr()); err != nil {
		return err
	}
	r.stop = nil
	r.d.Log.Info("this node no longer holds the cluster address", "address", r.addr())
	return nil
}

// release drops the address and clears the holder record. If the write's result is lost, it may still be committed
// later, so the node has to take the address again before it uses it.
func (r *runner) release(ctx context.Context, revision int64) error {
	r.holderRevision = 0
	if err := r.drop(); err != nil {
		return err
	}
	if r.addr().IsValid() { // the address may remain from before a restart of the agent
		if err := r.d.Host.Drop(r.addr()); err != nil {
			return err
		}
	}
	_, err := r.write(ctx, floating.HolderKey, revision, state.MustJSON(floating.Holder{}))
	return err
}
