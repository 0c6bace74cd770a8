package hacontrol

import (
	"context"
	"encoding/json"
	"log/slog"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

const (
	// historyInterval batches the writes, so that they do not compete with the transactions of a recovery.
	historyInterval = 500 * time.Millisecond
	historyTimeout  = 5 * time.Second
	// strandedAfter is how long a guest that has a target may remain on a fenced node before it counts as down.
	strandedAfter = 15 * time.Second
	// maxUnwritten bounds the events that wait for the store: a recovery and its outcome for a full history.
	maxUnwritten = 2*ha.MaxRecoveries + ha.MaxFailovers
)

// History records failovers under [ha.FailoversKey]. It writes in transactions of its own, after the fact, so a
// recovery never waits for it or fails because of it. Events that are unwritten when the agent stops are lost. A
// failover is identified by the failed node and its epoch (a counter that rises each time the node is fenced).
type History struct {
	node   string
	log    *slog.Logger
	store  store.Store
	cache  *storecache.Cache
	queued chan struct{}

	mu        sync.Mutex
	unwritten []func(*ha.Failovers)
}

// NewHistory returns the history recorder of a node. It starts nothing.
func NewHistory(node string, log *slog.Logger, st store.Store, m *storecache.Cache) *History {
	return &History{node: node, log: log, store: st, cache: m, queued: make(chan struct{}, 1)}
}

// Recording wraps the function that executes the manager's actions, and records each successful fencing and recovery.
func (h *History) Recording(
	do func(context.Context, ha.Action) (int64, error),
) func(context.Context, ha.Action) (int64, error) {
	return func(ctx context.Context, a ha.Action) (int64, error) {
		before, began := h.cache.Snapshot(), time.Now()
		revision, err := do(ctx, a)
		if err != nil {
			return revision, err
		}
		now := time.Now().UnixMilli()
		switch a := a.(type) {
		case ha.FenceNode:
			f := ha.Failover{
				Node: a.Node, Epoch: a.NewLive.Epoch, LastSeenMS: began.Add(-a.Unresponsive).UnixMilli(), FencedMS: now,
				Method: a.Method, Shutdown: a.CleanShutdown,
			}
			h.enqueue(func(all *ha.Failovers) { all.Fenced(f) })
		case ha.Recover:
			// it can be decoded, because the manager has just read it
			live, _ := storecache.Get[model.Live](before, model.LivePrefix+a.From)
			r := ha.Recovery{VMID: a.VMID, Kind: a.Kind, To: a.To, Revision: revision, RecoveredMS: now}
			if a.Replica != nil {
				r.Replica, r.LostSeconds = true, a.Replica.Failover.Lost
			}
			h.enqueue(func(all *ha.Failovers) { all.Recovered(a.From, live.Value.Epoch, r) })
		}
		return revision, nil
	}
}

func (h *History) enqueue(event func(*ha.Failovers)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.unwritten) >= maxUnwritten {
		return
	}
	h.unwritten = append(h.unwritten, event)
	select {
	case h.queued <- struct{}{}:
	default:
	}
}

func (h *History) pending() []func(*ha.Failovers) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.unwritten)
}

// Run writes the queued events and, while this node is the manager, adds the outcomes and the guests that stay down,
// until ctx is done.
func (h *History) Run(ctx context.Context) {
	changed, stop := h.cache.SubscribeFunc(concernsHA)
	defer stop()
	var due <-chan time.Time
	for {
		h.observe()
		if due == nil && len(h.pending()) > 0 {
			due = time.After(historyInterval)
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-h.queued:
		case <-due:
			due = nil
			if err := h.write(ctx); err != nil {
				h.log.Debug("ha: failover history not written; retrying", "err", err)
			}
		}
	}
}

func (h *History) write(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, historyTimeout)
	defer cancel()
	events := h.pending()
	err := state.EditRecord(ctx, h.store, "record a failover", ha.FailoversKey, func(old []byte) ([]byte, error) {
		var all ha.Failovers
		if json.Unmarshal(old, &all) != nil {
			all = nil // a missing or damaged history starts over
		}
		for _, apply := range events {
			apply(&all)
		}
		return state.MustJSON(all), nil
	})
	if err == nil {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.unwritten = slices.Delete(h.unwritten, 0, len(events))
	}
	return err
}

// observe records how failovers end, including those that an earlier manager began. Lease renewals trigger it
// regularly.
func (h *History) observe() {
	snap := h.cache.Snapshot()
	if manager, _ := storecache.Get[model.Manager](snap, model.ManagerKey); manager.Value.Node != h.node {
		return
	}
	stored, _ := storecache.Get[ha.Failovers](snap, ha.FailoversKey) // a damaged history has no open failovers
	all := stored.Value.Clone()
	for _, apply := range h.pending() {
		apply(&all)
	}
	h.recordOutcomes(snap, all)
	h.recordStranded(snap, all, time.Now())
}

// requestedStates returns the requested state of each HA resource, or nil if the resources cannot be read.
func requestedStates(snap storecache.Snapshot) map[model.VMID]pveconf.HAState {
	resources, err := state.Effective(snap, state.HAResourcesKey, pveconf.ParseHAResources)
	if err != nil {
		return nil
	}
	return guest.StatesOf(resources.Value)
}

// recordStranded records the guests that should run and remain on a fenced node, with the manager's reason.
func (h *History) recordStranded(snap storecache.Snapshot, all ha.Failovers, now time.Time) {
	requested := sync.OnceValue(func() map[model.VMID]pveconf.HAState { return requestedStates(snap) })
	for i := range all {
		f := &all[i]
		live, _ := storecache.Get[model.Live](snap, model.LivePrefix+f.Node) // a damaged record counts as not fenced
		if !live.Value.Fenced || all.Last(f.Node, live.Value.Epoch) != f || f.Truncated {
			continue
		}
		overdue := live.Value.Covers == "" && f.FencedMS != 0 && now.Sub(time.UnixMilli(f.FencedMS)) > strandedAfter
		for _, g := range state.GuestsBelow(snap, f.Node+"/") {
			status, _ := storecache.Get[ha.Status](snap, model.HAStatusPrefix+g.Kind().SID(g.ID))
			st := status.Value
			awaitsRecovery := st.State == ha.StatusRecovery || st.State == ha.StatusFence && overdue
			if awaitsRecovery && !f.Has(g.ID) && requested()[g.ID] == pveconf.HAStarted {
				node, epoch := f.Node, f.Epoch
				s := ha.Stranded{VMID: g.ID, Kind: ha.KindOf(g.Kind()), SinceMS: now.UnixMilli(), Reason: st.Reason}
				h.enqueue(func(all *ha.Failovers) { all.StayedDown(node, epoch, s) })
			}
		}
	}
}

// recordOutcomes records the outcomes of open recoveries.
func (h *History) recordOutcomes(snap storecache.Snapshot, all ha.Failovers) {
	var open []ha.Recovery
	for _, f := range all {
		for _, r := range f.Guests {
			if r.Outcome == "" && r.Revision <= snap.Revision() {
				open = append(open, r)
			}
		}
	}
	if len(open) == 0 {
		return
	}
	requested := requestedStates(snap)
	if requested == nil {
		return
	}
	for _, r := range open {
		// a damaged status leaves the recovery open
		status, _ := storecache.Get[ha.Status](snap, model.HAStatusPrefix+r.SID())
		if outcome, node, at := outcomeOf(r, requested[r.VMID], status, time.Now()); outcome != "" {
			h.enqueue(func(all *ha.Failovers) {
				all.Ended(r.Revision, outcome, node, status.Value.Reason, at.UnixMilli())
			})
		}
	}
}

// outcomeOf says how, where and when a recovery ended. The outcome is "" if it has not.
func outcomeOf(
	r ha.Recovery, requested pveconf.HAState, status storecache.Record[ha.Status], now time.Time,
) (ha.Outcome, string, time.Time) {
	st, at := status.Value, now
	// Since has a resolution of one second, so use it only if the change was noticed late.
	if since := time.Unix(st.Since, 0); st.Since != 0 && now.Sub(since) > 2*time.Second {
		at = since
	}
	switch afterRecovery := status.Revision > r.Revision; {
	case afterRecovery && st.State == ha.StatusStarted:
		return ha.OutcomeStarted, st.Node, at
	case afterRecovery && st.State == ha.StatusError:
		return ha.OutcomeError, st.Node, at
	case requested == "" || requested == pveconf.HAIgnored:
		return ha.OutcomeRemoved, r.To, now
	case requested != pveconf.HAStarted:
		return ha.OutcomeStopped, r.To, now
	}
	return "", "", now
}
