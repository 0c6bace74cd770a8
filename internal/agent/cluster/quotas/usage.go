package quotas

import (
	"path"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/quota"
)

// Keys of the store.
const (
	usersKey = model.ConfigPrefix + "user.cfg"
	poolsKey = model.ConfigPrefix + access.PoolsFile
	// serialPrefix + pool is a key that every transaction that grows the pool's usage compares and writes, so that
	// those transactions are serialized.
	serialPrefix = "quota/pool/"
	// claimPrefix + node + "/" + token is the key of a claim.
	claimPrefix = "quota/claim/"
	// sizesPrefix + vmid is the key of a measurement.
	sizesPrefix = "quota/sizes/"
)

// claim reserves the usage that a guest will have when an operation in progress has finished.
type claim struct {
	VMID model.VMID `json:"vmid"`
	// Pool is the pool that the claim counts against while the guest is not in any pool.
	Pool  string      `json:"pool"`
	Usage quota.Usage `json:"usage"`
}

// usageView computes the resource usage of all pools at one store revision.
type usageView struct {
	snap   storecache.Snapshot
	config *access.Config
	guests map[model.VMID]state.Guest
	claims []claim
}

func newUsageView(snap storecache.Snapshot, config *access.Config) *usageView {
	l := &usageView{snap: snap, config: config, guests: map[model.VMID]state.Guest{}}
	for _, g := range state.GuestsIn(snap) {
		l.guests[g.ID] = g
	}
	claims, _ := storecache.List[claim](snap, claimPrefix) // the store cache logs a record that cannot be read
	for key, c := range claims {
		if isMember(snap, path.Dir(key)) {
			l.claims = append(l.claims, c.Value)
		}
	}
	return l
}

func isMember(snap storecache.Snapshot, node string) bool {
	_, ok := snap.Get(model.NodePrefix + node)
	return ok
}

// measured returns the recorded sizes of a guest's volumes. The caller must not modify them.
func (l *usageView) measured(id model.VMID) quota.Sizes {
	if _, exists := l.guests[id]; !exists { // the record may be that of an earlier guest
		return nil
	}
	return measurementIn(l.snap, id).Value.Sizes
}

// configured returns the usage of a guest according to its configuration, without its claims.
func (l *usageView) configured(id model.VMID) quota.Usage {
	g, exists := l.guests[id]
	if !exists {
		return quota.Usage{}
	}
	return quota.Of(id, g.Config, l.measured(id))
}

// claimed returns the usage of a guest including its claims.
func (l *usageView) claimed(id model.VMID) quota.Usage {
	u := l.configured(id)
	for _, c := range l.claims {
		if c.VMID == id {
			u = u.Max(c.Usage)
		}
	}
	return u
}

// members returns the usage of each guest of a pool and of the pools inside it.
func (l *usageView) members(pool string) map[model.VMID]quota.Usage {
	within := func(name string) bool { return name == pool || strings.HasPrefix(name, pool+"/") }
	out := map[model.VMID]quota.Usage{}
	for name, p := range l.config.Pools {
		if within(name) {
			for id := range p.Guests {
				out[id] = l.claimed(id)
			}
		}
	}
	for _, c := range l.claims {
		if within(c.Pool) && l.config.PoolOf(c.VMID) == "" {
			out[c.VMID] = l.claimed(c.VMID)
		}
	}
	return out
}

func total(members map[model.VMID]quota.Usage) (sum quota.Usage) {
	for _, u := range members {
		sum = sum.Plus(u)
	}
	return sum
}

// serialize makes txn conflict with every other transaction that has grown one of the pools since the snapshot.
func (l *usageView) serialize(txn *store.Txn, pools []string) {
	for _, name := range slices.Compact(slices.Sorted(slices.Values(pools))) {
		kv, _ := l.snap.Get(serialPrefix + name)
		txn.If = append(txn.If, store.Cond{Key: serialPrefix + name, Revision: kv.ModRevision})
		txn.Then = append(txn.Then, store.Put(serialPrefix+name, []byte("1")))
	}
}
