package failover

import (
	"context"
	"errors"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/ha/fencing"
	"sauh.dev/sauh/internal/agent/node/storecache"
	corefence "sauh.dev/sauh/internal/core/fence"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ha/fence"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
)

// maxPowerResultAge is how long the result of a power query is reused for other guests. It must be less than a machine
// needs from power-on until it has rejoined the store and started a guest.
const maxPowerResultAge = 5 * time.Second

// powerResult is the result of one query of a node's fence devices.
type powerResult struct {
	fence.Outcome
	// liveRevision is the revision of the node's liveness record (the store key that a node rewrites to renew its
	// lease) before the query. It changes when the node boots or is fenced.
	liveRevision int64
	began, ended time.Duration
}

func provesOff(o fence.Outcome) bool { return o.Proof != nil && o.Proof.Kind == corefence.Power }

func anyBusy(o fence.Outcome) bool {
	return slices.ContainsFunc(o.Results, func(s fence.Result) bool { return errors.Is(s.Err, fence.ErrBusy) })
}

// deniesOff reports whether a BMC has responded without proving that its node is off.
func deniesOff(s fence.Result) bool {
	return fencing.IsRefusal(s.Err) && !fencing.IsBlocklist(s.Method)
}

// queryPower asks a node's fence devices whether it is off, or reuses their latest result if that is recent and the
// node has shown no sign of life since. confirmed means that the operator has declared the node off.
//
// A result that prevents a failover is reused only for the requests that were already waiting for it. Before a later
// request, the operator may have fixed the cause, for example by powering the node off.
func (f *Service) queryPower(ctx context.Context, node string, confirmed bool) (fence.Outcome, error) {
	requested := sys.BootTime()
	f.queryMu.Lock()
	defer f.queryMu.Unlock()
	live, err := storecache.Read[model.Live](ctx, f.Store, model.LivePrefix+node)
	if err != nil {
		return fence.Outcome{}, state.WriteError("look up node "+node, err)
	}
	livenessSignals := func() []corefence.Sign { return f.Fencing.LivenessSignals(node) }
	result, known := f.powerResults[node]
	allowsFailover := provesOff(result.Outcome) || confirmed && !slices.ContainsFunc(result.Results, deniesOff)
	seenAlive := slices.ContainsFunc(livenessSignals(), func(s corefence.Sign) bool { return s.At >= result.began })
	if known && result.liveRevision == live.Revision && !seenAlive && result.age() < f.reuseFor &&
		(allowsFailover || requested < result.ended) {
		return result.Outcome, nil
	}
	delete(f.powerResults, node)
	result = powerResult{liveRevision: live.Revision, began: sys.BootTime()}
	devices := f.Fencing.Set(f.Cache.Snapshot(), fencing.SetKey{Node: node, Purpose: "failover"})
	// Retry while a device is still busy with a cancelled query: it has not been asked yet, and might report "on".
	for result.Outcome = devices.Query(ctx, livenessSignals); ctx.Err() == nil && !provesOff(result.Outcome) &&
		anyBusy(result.Outcome); {
		wait.Sleep(ctx, 20*time.Millisecond)
		result.Outcome = devices.Query(ctx, livenessSignals)
	}
	if result.ended = sys.BootTime(); ctx.Err() != nil { // a BMC may have been about to report "on"
		return fence.Outcome{}, ctx.Err()
	}
	f.powerResults[node] = result
	return result.Outcome, nil
}

// age returns the age of the result. For a proof of power-off, it counts from the device's last reading, because the
// agent may have stalled between that reading and the end of the query.
func (a powerResult) age() time.Duration {
	if provesOff(a.Outcome) {
		return sys.BootTime() - (a.Proof.Since + a.Proof.Lasted)
	}
	return sys.BootTime() - a.ended
}
