package verdict

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/agent/ha/failover"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

const (
	// roundInterval is the time between rounds of checks. A failed check can outlast its cause, and so delay a
	// recovery, by that long.
	roundInterval = 5 * time.Second
	// changeInterval batches the changes of a busy cluster.
	changeInterval = 500 * time.Millisecond
	// repeatAfter is how soon a guest that passed, or a CD image, is checked again.
	repeatAfter = 30 * time.Second
	// roundBudget bounds the time that a round spends on rechecking guests that passed, and separately on those that
	// failed. Checks of changed guests do not count, and the bound is lifted if a result changes.
	roundBudget = 5 * time.Millisecond
	// maxText keeps the record small.
	maxText = 300
)

// StartCheckerDeps are the dependencies of [StartChecker].
type StartCheckerDeps struct {
	Node, BootID string
	Log          *slog.Logger
	Store        store.Store
	Cache        *storecache.Cache
	Storages     *storages.Service
	Starter      *lifecycle.Starter
	Failovers    *failover.Service
}

// StartChecker maintains this node's record of which HA guests of other nodes it could not start.
type StartChecker struct {
	StartCheckerDeps

	// The fields below belong to Run.
	guests           map[model.VMID]*candidate
	inputs           [3]int64 // the revisions of the keys that affect all guests' results
	images           map[string]bool
	imagesSearchedAt time.Time // when searchImages last ran
}

// candidate is a guest that could be recovered here.
type candidate struct {
	state.Guest
	images []string // in its CD drives
	// local are the guest's node-local disks, and replica describes this node's replicas of them, if any.
	local   []pveconf.Disk
	replica *model.Failover

	result ha.StartCheck
	// checkedAt is the time of the last check, or zero if the guest has changed since.
	checkedAt time.Time
}

// NewStartChecker returns a new [StartChecker]. It starts nothing.
func NewStartChecker(d StartCheckerDeps) *StartChecker { return &StartChecker{StartCheckerDeps: d} }

// Run keeps the record current until ctx is done.
func (r *StartChecker) Run(ctx context.Context) {
	changed, stop := r.Cache.Subscribe(state.NodesPrefix, state.HAResourcesKey, state.StorageCfgKey,
		model.HABridgesPrefix+r.Node)
	defer stop()
	requested, stopRequests := r.Cache.Subscribe(model.HACheckKey)
	defer stopRequests()
	var batch <-chan time.Time
	for {
		if err := r.Round(ctx, time.Now()); err != nil {
			r.Log.Debug("cannot publish which guests this node could recover", "err", err)
		}
		next := time.After(roundInterval)
		for waiting := true; waiting; {
			select {
			case <-ctx.Done():
				return
			case <-changed:
				batch = cmp.Or(batch, time.After(changeInterval))
				continue
			case <-requested:
			case <-batch:
			case <-next:
			}
			batch, waiting = nil, false
		}
	}
}

// Round checks the guests that are due, and publishes the results. It is not safe for concurrent use.
func (r *StartChecker) Round(ctx context.Context, now time.Time) error {
	snap := r.Cache.Snapshot()
	set, err := r.Storages.In(snap)
	if err != nil || (state.Roster{Cache: r.Cache}).IsWitness(r.Node) {
		return err
	}
	if err := r.updateCandidates(snap, set, now); err != nil {
		return err
	}
	if now.Sub(r.imagesSearchedAt) >= repeatAfter {
		r.searchImages(ctx, set)
		r.imagesSearchedAt = now
	}
	var changed, failed, passed []*candidate
	for _, c := range r.guests {
		switch age := now.Sub(c.checkedAt); {
		case c.replica == nil && len(c.local) > 0: // no replica here, which placement already knows
		case c.checkedAt.IsZero():
			changed = append(changed, c)
		case c.result.Error != "" && age >= roundInterval:
			failed = append(failed, c)
		case age >= repeatAfter:
			passed = append(passed, c)
		}
	}
	timedOut := map[string]bool{}
	for _, c := range changed {
		r.check(ctx, c, set, now, timedOut)
	}
	for _, due := range [][]*candidate{failed, passed} {
		slices.SortFunc(due, func(a, b *candidate) int { return a.checkedAt.Compare(b.checkedAt) })
		resultChanged := false // if one result changes, the cause may affect the other guests too
		for began := time.Now(); len(due) > 0 && (resultChanged || time.Since(began) < roundBudget); due = due[1:] {
			passed := due[0].result.Error == ""
			r.check(ctx, due[0], set, now, timedOut)
			resultChanged = resultChanged || passed != (due[0].result.Error == "")
		}
	}
	if ctx.Err() != nil { // the results would only be cancellation errors
		return ctx.Err()
	}
	return r.publish(ctx)
}

// updateCandidates brings the candidates up to date with the store.
func (r *StartChecker) updateCandidates(snap storecache.Snapshot, set storages.Set, now time.Time) error {
	resources, err := state.Effective(snap, state.HAResourcesKey, pveconf.ParseHAResources)
	if err != nil {
		return err
	}
	var inputs [3]int64
	for i, key := range []string{model.HACheckKey, state.StorageCfgKey, model.HABridgesPrefix + r.Node} {
		kv, _ := snap.Get(key)
		inputs[i] = kv.ModRevision
	}
	next := make(map[model.VMID]*candidate, len(r.guests))
	for _, resource := range resources.Value {
		g, ok := state.OwnerIn(snap, resource.VMID)
		if !ok || g.Node == r.Node || resource.State == pveconf.HAIgnored {
			continue
		}
		c := r.guests[g.ID]
		if c == nil || inputs != r.inputs || c.Revision != g.Revision && !bytes.Equal(c.Raw, g.Raw) {
			c = newCandidate(g, set)
		}
		hadReplica := c.replica != nil
		if c.Guest = g; len(c.local) > 0 {
			if c.replica = r.replicaOf(snap, c, now); hadReplica != (c.replica != nil) {
				c.checkedAt, c.result = time.Time{}, ha.StartCheck{}
			}
		}
		next[g.ID] = c
	}
	r.guests, r.inputs = next, inputs
	return nil
}

func newCandidate(g state.Guest, set storages.Set) *candidate {
	c := &candidate{Guest: g, local: failover.LocalDisks(g.Config, set.All)}
	for _, d := range g.Config.Drives() {
		if state.IsCD(d) && set.LocalReason([]pveconf.Disk{d}) == "" {
			c.images = append(c.images, d.Volume)
		}
	}
	return c
}

// replicaOf returns this node's replica of a guest's local disks, however old it is, or nil.
func (r *StartChecker) replicaOf(snap storecache.Snapshot, c *candidate, now time.Time) *model.Failover {
	all, _ := failover.ReplicasOf(snap, c.ID, c.Node, c.local, now)
	for _, replicas := range all {
		if replicas.Job.Target == r.Node {
			return &replicas.Replicas().Failover
		}
	}
	return nil
}

// searchImages checks once for each CD image whether it exists. If an image has vanished or returned, its guests are
// marked as changed, so that they are rechecked at once even in a large cluster.
func (r *StartChecker) searchImages(ctx context.Context, set storages.Set) {
	found := map[string]bool{}
	for _, c := range r.guests {
		for _, image := range c.images {
			if _, known := found[image]; !known {
				found[image] = set.CheckCD(ctx, image) == nil
			}
			if was, known := r.images[image]; !known || was != found[image] {
				c.checkedAt = time.Time{}
			}
		}
	}
	r.images = found
}

// check updates a candidate's result. timedOut has the sets of storages that have timed out in this round, so that the
// round waits only once for each.
func (r *StartChecker) check(
	ctx context.Context, c *candidate, set storages.Set, now time.Time, timedOut map[string]bool,
) {
	volumes := c.Config.Disks()
	for _, snippet := range pending.Snippets(c.Config) {
		volumes = append(volumes, pveconf.Disk{Volume: snippet})
	}
	names := strings.Join(set.NamesOf(volumes), ", ")
	c.checkedAt, c.result = now, ha.StartCheck{}
	if !timedOut[names] {
		omitted, err := r.dryRun(ctx, c, set)
		for _, what := range omitted {
			c.result.Omitted = append(c.result.Omitted, shorten(what))
		}
		if !errors.Is(err, storage.ErrUnreachable) && !errors.Is(err, context.DeadlineExceeded) {
			if err != nil {
				c.result = ha.StartCheck{Error: shorten(err.Error())}
			}
			return
		}
		timedOut[names] = true
	}
	c.result = ha.StartCheck{Error: "a storage does not respond; the guest uses " + names, Uncertain: true}
}

// dryRun goes through the steps of a recovery on this node, and changes nothing. omitted describes what the guest would
// start without.
func (r *StartChecker) dryRun(ctx context.Context, c *candidate, set storages.Set) (omitted []string, err error) {
	if c.Err != nil {
		return nil, c.Err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*set.Timeout())
	defer cancel()
	d, err := failover.PlanDeparture(c.Config, set.All, c.replica != nil, nil)
	if err == nil && c.replica != nil {
		err = r.Failovers.CheckReplicas(ctx, *c.replica)
	}
	if err != nil {
		return nil, err
	}
	omitted, err = r.Starter.DryRunRecovery(ctx, c.ID, d.Config)
	if c.replica != nil && c.replica.Synchronous {
		for _, name := range r.Failovers.Synchronous.MissingSnapshots(c.ID, c.Config) {
			omitted = append(omitted, "snapshot "+name+" (the replica lacks it, which also prevents a migration there)")
		}
	}
	return omitted, err
}

func shorten(text string) string {
	if len(text) <= maxText {
		return text
	}
	return strings.ToValidUTF8(text[:maxText], "") + "..."
}

// publish writes the record if it has changed.
func (r *StartChecker) publish(ctx context.Context) error {
	record := ha.StartChecks{BootID: r.BootID, Request: r.inputs[0], Guests: map[model.VMID]ha.StartCheck{}}
	for id, c := range r.guests {
		record.Guests[id] = c.result
	}
	maps.DeleteFunc(record.Guests, func(_ model.VMID, x ha.StartCheck) bool {
		return x.Error == "" && x.Omitted == nil
	})
	snap, key, value := r.Cache.Snapshot(), model.HAStartablePrefix+r.Node, state.MustJSON(record)
	old, _ := snap.Get(key)
	self, member := snap.Get(model.NodePrefix + r.Node)
	if !member || bytes.Equal(old.Value, value) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, storages.Timeout)
	defer cancel()
	revision, err := r.Store.Txn(ctx, store.Txn{
		If:   []store.Cond{{Key: key, Revision: old.ModRevision}, {Key: self.Key, Revision: self.ModRevision}},
		Then: []store.Op{store.Put(key, value)},
	})
	if err != nil {
		return err
	}
	return r.Cache.Await(ctx, revision)
}
