package notify

import (
	"context"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	core "sauh.dev/sauh/internal/core/notify"
)

// protectionReports evaluates the HA verdict, that is, whether HA could recover each guest, if that is due. Only the
// sender, the one node that delivers notifications, calls it.
func (l *loop) protectionReports(ctx context.Context, snap storecache.Snapshot, now time.Time) []core.Report {
	if now.Sub(l.lastVerdictCheck) < l.Timing.Verdict {
		return nil
	}
	l.lastVerdictCheck = now
	var check api.HACheck
	if resources, _ := snap.Get(state.HAResourcesKey); len(resources.Value) > 0 {
		var err error
		if check, err = l.Check(ctx); err != nil {
			return nil // there is no verdict without quorum or with an unreadable file, which have their own reports
		}
	}
	statuses := values[ha.Status](snap, model.HAStatusPrefix)
	var failing []doctor.Verdict
	for _, g := range check.Guests {
		if g.Fails() {
			failing = append(failing, g.Finding())
		}
	}
	l.plannedOps.Observe(append(nodeOperations(snap), guestOperations(snap, failing, statuses)...), now)
	startFailed := func(sid string) bool { return statuses[sid].State == ha.StatusError || statuses[sid].Failures > 0 }
	return []core.Report{core.Protections(failing, l.plannedOps, startFailed, now)}
}

// trackPlannedOperations keeps track of planned operations while another node is the sender. If this node becomes the
// sender, a node that was shut down long ago must not count as rebooting.
func (l *loop) trackPlannedOperations(snap storecache.Snapshot, now time.Time) {
	if now.Sub(l.lastVerdictCheck) >= l.Timing.Verdict {
		l.lastVerdictCheck = now
		l.plannedOps.Observe(nodeOperations(snap), now)
	}
}

// nodeOperations lists the nodes that are in maintenance, or are stopping or have stopped gracefully.
func nodeOperations(snap storecache.Snapshot) (ops []core.Operation) {
	requests, modes := values[ha.NodeRequest](snap, model.HARequestPrefix),
		values[ha.NodeMode](snap, model.HANodePrefix)
	for node, live := range values[model.Live](snap, model.LivePrefix) {
		if requests[node].Maintenance {
			ops = append(ops, core.Operation{Node: node, Kind: "maintenance"})
		}
		if mode := modes[node]; live.CleanShutdown || mode.Shutdown != "" && mode.BootID == live.BootID {
			ops = append(ops, core.Operation{Node: node, Kind: "shutdown"})
		}
	}
	return ops
}

// guestOperations lists the guests that are starting or migrating, or whose replica is in a planned resync.
func guestOperations(
	snap storecache.Snapshot, all []doctor.Verdict, statuses map[string]ha.Status,
) (ops []core.Operation) {
	resyncs := map[string]bool{}
	for job, s := range values[model.ReplicationState](snap, model.ReplicationPrefix) {
		if status := s.Synchronous.Status; status != "" && status != model.SyncInSync && s.Failures == 0 {
			guest, _, _ := strings.Cut(job, "-")
			resyncs[guest] = true
		}
	}
	for _, v := range all {
		st := statuses[v.SID].State
		// a key under IntentPrefix is the record of a migration in progress
		_, migrating := snap.Get(model.IntentPrefix + v.VMID.String())
		if migrating || resyncs[v.VMID.String()] ||
			st == ha.StatusStarting || st == ha.StatusMigrate || st == ha.StatusRelocate {
			ops = append(ops, core.Operation{Guest: v.VMID})
		}
	}
	return ops
}
