// Package recoverable refuses a change after which HA could no longer recover a guest.
//
// It considers only the configuration, so that the result does not depend on a node that is briefly offline or a
// replica that is catching up. Package verdict says what a failure would do right now. Invariant: a change is refused
// only if HA manages the guest, another node could recover it before the change, and none could afterwards. Start
// reading at [Checker].
package recoverable

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/sdn"
)

// refusedError wraps a model.ErrInvalid.
type refusedError struct{ error }

func (e refusedError) Unwrap() error { return e.error }

// IsRefusal reports whether err is a refusal by a [Checker].
func IsRefusal(err error) bool { return errors.As(err, new(refusedError)) }

// cacheTimeout bounds the wait for the latest configuration. After it, the check uses the store cache as it is.
const cacheTimeout = 5 * time.Second

// Checker checks changes before they are made. It is safe for concurrent use.
type Checker struct {
	Store store.Store
	Cache *storecache.Cache
	// Replicable returns an error if a job cannot replicate the disks of a configuration.
	Replicable func(pveconf.Replication, *pveconf.Guest) error
}

// CheckGuest checks the change of a guest's configuration from old to next. New pending values count, because the next
// start applies them. Values that were already pending in old do not.
func (k *Checker) CheckGuest(id model.VMID, old, next *pveconf.Guest) error {
	return k.checkWithRetry(func(s storecache.Snapshot) error {
		g, found := state.OwnerIn(s, id)
		c := k.read(s, "", nil)
		if !found || !c.managed[id] {
			return nil
		}
		changed, err := withChange(old, next)
		if err != nil {
			return err
		}
		if o := c.obstacle(g, changed); o != nil && c.obstacle(g, old) == nil {
			return o.refusal(g, o.remedy)
		}
		return nil
	})
}

// CheckFile checks the new content of a configuration file, given by its key. Files that do not affect a recovery pass.
// So do invalid files, which the caller must refuse itself.
func (k *Checker) CheckFile(key string, next []byte) error {
	isRules := key == state.HARulesKey || key == state.HAGroupsKey
	if !isRules && key != state.StorageCfgKey && key != state.ReplicationCfgKey {
		return nil
	}
	return k.checkWithRetry(func(s storecache.Snapshot) error {
		before, after := k.read(s, "", nil), k.read(s, key, next)
		before.needsReplica = key == state.ReplicationCfgKey // a job without a usable replica can always be removed
		exempt := func(g state.Guest) bool { return isRules && after.pinned(g) }
		return compare(before, after, exempt, func(g state.Guest) string { return fileRemedy(key, g, before) })
	})
}

// CheckNetworks checks the guest networks that are about to be applied.
func (k *Checker) CheckNetworks(next sdn.Applied) error {
	return k.checkNetwork("zone", func(applied sdn.Applied, node, bridge, fault string) string {
		vnet, isVNet := next.Network(bridge)
		switch old, _ := applied.Network(bridge); {
		case isVNet && !vnet.On(node):
			return fmt.Sprintf("%s would not be in zone %s of network %s", node, vnet.Zone, bridge)
		case isVNet && !old.On(node):
			return "" // the node is joining the zone
		}
		return fault
	})
}

// CheckBridges checks that a node can do without some bridges, and without the VLAN zones that they carry.
func (k *Checker) CheckBridges(changedNode string, removed []string) error {
	if len(removed) == 0 {
		return nil
	}
	return k.checkNetwork("bridge", func(applied sdn.Applied, node, bridge, fault string) string {
		if vnet, isVNet := applied.Network(bridge); isVNet {
			bridge = vnet.Bridge
		}
		if node == changedNode && slices.Contains(removed, bridge) {
			return fmt.Sprintf("%s would have no bridge %s", node, bridge)
		}
		return fault
	})
}

func (k *Checker) checkNetwork(object string, next func(applied sdn.Applied, node, bridge, fault string) string) error {
	return k.checkWithRetry(func(s storecache.Snapshot) error {
		applied, _ := storecache.Get[sdn.Applied](s, sdn.AppliedKey) // an unreadable record has no networks
		before := k.read(s, "", nil)
		after := before
		after.network = func(node, bridge, fault string) string { return next(applied.Value, node, bridge, fault) }
		return compare(before, after, nil, func(g state.Guest) string {
			return "keep the " + object + " on " + before.exampleRecoveryNode(g) +
				", connect the guest to another network"
		})
	})
}

// compare refuses a change of the cluster if some guest can be recovered before it but not after it. exempt may be nil.
func compare(before, after cluster, exempt func(state.Guest) bool, remedy func(state.Guest) string) error {
	for _, g := range state.GuestsBelow(after.snap, "") {
		if g.Err != nil || !after.managed[g.ID] || exempt != nil && exempt(g) {
			continue
		}
		if o := after.obstacle(g, g.Config); o != nil && before.obstacle(g, g.Config) == nil {
			return o.refusal(g, remedy(g))
		}
	}
	return nil
}

// checkWithRetry runs check on the store cache. If that fails, it repeats the check on the latest configuration,
// because the user may just have applied the suggested remedy.
func (k *Checker) checkWithRetry(check func(storecache.Snapshot) error) error {
	if check(k.Cache.Snapshot()) == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), cacheTimeout)
	defer cancel()
	_ = state.AwaitCached(ctx, k.Store, k.Cache, state.HAResourcesKey) // on failure, use the cache as it is
	return check(k.Cache.Snapshot())
}

// withChange returns next with its pending values applied, except those that were already pending in old.
func withChange(old, next *pveconf.Guest) (*pveconf.Guest, error) {
	changes, err := next.Pending()
	if err != nil {
		return nil, err
	}
	if earlier, err := old.Pending(); err == nil {
		for key, value := range earlier.Set.Values() {
			if now, _ := changes.Set.Get(key); now == value {
				changes.Set.Delete(key)
			}
		}
	}
	next = next.Clone()
	next.SetPending(changes)
	return pending.Merged(next)
}

func fileRemedy(key string, g state.Guest, before cluster) string {
	switch key {
	case state.ReplicationCfgKey:
		return "keep an enabled job that is synchronous or accepts some loss, or first move its disks to a shared " +
			"storage with `" + g.Kind().Command() + " disk move`"
	case state.StorageCfgKey:
		return "keep the storage available on " + before.exampleRecoveryNode(g)
	}
	return "add " + before.exampleRecoveryNode(g) + " to the rule"
}
