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

// maxAnswerAge is how long the result of a power query is reused for other guests. It must be less than a machine needs
// from power-on until it has rejoined the store and started a guest.
const maxAnswerAge = 5 * time.Second

// powerAnswer is the result of one query of a node's fence devices.
type powerAnswer struct {
	fence.Outcome
	// live is the revision of the node's liveness record before the query. A new boot or epoch changes it.
	live         int64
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

// queryPower asks a node's fence devices whether it is off, or reuses their latest answer if that is recent and nothing
// was seen of the node since. confirmed says that the operator has declared the node off.
//
// An answer that refuses a failover serves only the requests that were waiting for it. A later request may follow a
// remedy, such as powering the node off.
func (f *Service) queryPower(ctx context.Context, node string, confirmed bool) (fence.Outcome, error) {
	requested := sys.BootTime()
	f.queryMu.Lock()
	defer f.queryMu.Unlock()
	live, err := storecache.Read[model.Live](ctx, f.Store, model.LivePrefix+node)
	if err != nil {
		return fence.Outcome{}, state.WriteError("look up node "+node, err)
	}
	signs := func() []corefence.Sign { return f.Fencing.Signs(node) }
	a, known := f.answers[node]
	allows := provesOff(a.Outcome) || confirmed && !slices.ContainsFunc(a.Results, deniesOff)
	seen := slices.ContainsFunc(signs(), func(s corefence.Sign) bool { return s.At >= a.began })
	if known && a.live == live.Revision && !seen && a.age() < f.reuseFor && (allows || requested < a.ended) {
		return a.Outcome, nil
	}
	delete(f.answers, node)
	a = powerAnswer{live: live.Revision, began: sys.BootTime()}
	devices := f.Fencing.Set(f.Cache.Snapshot(), fencing.SetKey{Node: node, Purpose: "failover"})
	// A device that a cancelled query still occupies has not been asked, and might report "on".
	for a.Outcome = devices.Query(ctx, signs); ctx.Err() == nil && !provesOff(a.Outcome) && anyBusy(a.Outcome); {
		wait.Sleep(ctx, 20*time.Millisecond)
		a.Outcome = devices.Query(ctx, signs)
	}
	if a.ended = sys.BootTime(); ctx.Err() != nil { // a BMC may have been about to report "on"
		return fence.Outcome{}, ctx.Err()
	}
	f.answers[node] = a
	return a.Outcome, nil
}

// age counts a proof from its last reading, because the agent may have stalled between that and the query's end.
func (a powerAnswer) age() time.Duration {
	if provesOff(a.Outcome) {
		return sys.BootTime() - (a.Proof.Since + a.Proof.Lasted)
	}
	return sys.BootTime() - a.ended
}
