package hacontrol

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// This file limits the changes that wake the manager and the worker, and the guests that they evaluate, so that a
// change to a guest outside HA costs the same in a cluster of any size.

// capacityInterval is the minimum interval at which the manager reacts to guests outside HA. They matter only as used
// capacity, and a view built for any other reason includes their current state.
const capacityInterval = time.Second

// concernsHA selects all keys except those of guests outside HA.
func concernsHA(s storecache.Snapshot, key string) bool {
	if _, id, ok := model.ParseGuestConfigKey(key); ok {
		_, hasStatus := s.Get(model.HAStatusPrefix + model.KindOfKey(key).SID(id))
		_, protected := s.Get(model.ProtectedPrefix + id.String())
		return hasStatus || protected
	}
	return !strings.HasPrefix(key, model.VMIDPrefix) && !strings.HasPrefix(key, model.HAIdlePrefix)
}

// viewDependsOn selects the keys that the worker's view can depend on.
func (w *Worker) viewDependsOn(s storecache.Snapshot, key string) bool {
	if node, _, ok := model.ParseGuestConfigKey(key); ok {
		return node == w.Node
	}
	return concernsHA(s, key)
}

// forwardAtMostEvery passes a notification on at once, and later ones no sooner than interval after the previous.
func forwardAtMostEvery(ctx context.Context, interval time.Duration, from <-chan struct{}, to chan<- struct{}) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-from:
		}
		select {
		case to <- struct{}{}:
		default:
		}
		wait.Sleep(ctx, interval)
	}
}

// trackedGuests selects the guests for the worker's view. The zero value is ready.
type trackedGuests struct {
	mu sync.Mutex
	// ran are the guests that have had a process here. They stay in the view, because the worker must know when a guest
	// stopped if it becomes an HA resource right afterwards. Guarded by mu.
	ran map[model.VMID]bool
}

// configs returns, by ID, the node's guests that are HA resources, have a protection record (the store's record of
// which node may run an HA-managed guest), or have or had a process. The worker has nothing to do for any other guest.
// It kills a process whose guest is missing from the view.
func (t *trackedGuests) configs(s storecache.Snapshot, node string, v ha.LocalView) []state.Guest {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ran == nil {
		t.ran = map[model.VMID]bool{}
	}
	for id := range v.Processes {
		t.ran[id] = true
	}
	ids := slices.Collect(maps.Keys(t.ran))
	ids = slices.AppendSeq(ids, maps.Keys(v.Resources))
	ids = slices.AppendSeq(ids, maps.Keys(v.Protected))
	slices.Sort(ids)
	var files []state.Guest
	for _, id := range slices.Compact(ids) {
		if f, ok := state.GuestOn(s, node, id); ok {
			files = append(files, f)
		} else {
			delete(t.ran, id)
		}
	}
	return files
}
