package fence

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/fence"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// Method is a Fencer with its order and timeouts.
type Method struct {
	fence.Method
	Fencer Fencer
	// Order ranks the methods. Those with the same number run concurrently; higher numbers run only after all lower
	// ones have failed.
	Order int
	// Delay is the time to wait before fencing.
	Delay time.Duration
	// QueryTimeout bounds a query. Timeout bounds fencing, excluding Delay.
	QueryTimeout, Timeout time.Duration
	// Release undoes the lasting effects of Fence. It is nil if there are none.
	Release func(ctx context.Context, dead fence.Dead, precheck func(context.Context) error) error
}

// Set holds all fence methods of one node. It is safe for concurrent use. The caller must close it.
type Set struct {
	node    string
	now     func() time.Duration
	methods []*entry
	guests  []model.VMID // the node's guests; a proof that covers all of them cancels the other methods

	wg sync.WaitGroup
}

// entry is a method that allows one call at a time, so that requests do not pile up on a hung BMC.
type entry struct {
	Method
	idle chan struct{} // holds a token while the method is idle
}

// Result is the result of one method.
type Result struct {
	Method string `json:"method"`
	Grade  Grade  `json:"grade"`
	// Proof, the verified evidence that the node can no longer write, is set if the method succeeded. Otherwise Reason
	// says why it did not.
	Proof    *fence.Proof   `json:"proof,omitempty"`
	Reason   string         `json:"reason,omitempty"`
	Err      error          `json:"-"` // Reason as an error; wraps the sentinels of core/fence
	Evidence fence.Evidence `json:"evidence"`
	Took     time.Duration  `json:"took_ns"`
}

// Grade is an alias of core/fence.Grade: whether a method has passed a fence test, is untested, or is unusable.
type Grade = fence.Grade

// Outcome is the result of running a node's methods concurrently.
type Outcome struct {
	Node string `json:"node"`
	// Proof is the first proof that covers all guests, or nil. Check it against the latest signs of life before using
	// it.
	Proof *fence.Proof `json:"proof,omitempty"`
	// Partial are proofs that cover some of the guests.
	Partial []fence.Proof `json:"partial,omitempty"`
	// Results has one entry per method, in the order of ha/fence.cfg.
	Results []Result `json:"said"`
}

// LivenessSignals returns the node's latest heartbeat and lease renewal. It is called whenever evidence is evaluated.
type LivenessSignals func() []fence.Sign

// Reasons why a method produced no proof, in addition to the sentinels of core/fence.
var (
	ErrBusy       = errors.New("the previous request to this fence method has not finished")
	ErrSuperseded = errors.New("another fence method succeeded first")
	// ErrNodeResponding means that the node has shown a sign of life, or was fenced by another proof, since the
	// decision to fence it.
	ErrNodeResponding = errors.New("the node is responding again or is already fenced")
	ErrTimeout        = errors.New("the fence method timed out")
)

// NewSet returns a Set that reads the time from now, the local agent's clock. If guests is empty, only a proof about
// the whole node is complete.
func NewSet(node string, guests []model.VMID, now func() time.Duration, methods ...Method) *Set {
	s := &Set{node: node, guests: guests, now: now}
	for _, m := range methods {
		e := &entry{Method: m, idle: make(chan struct{}, 1)}
		e.idle <- struct{}{}
		s.methods = append(s.methods, e)
	}
	return s
}

// Close waits for the method calls that Query or Fence has stopped waiting for. They are bounded by their own timeouts.
func (s *Set) Close() { s.wg.Wait() }

// Query asks all methods concurrently whether the node is already off or blocklisted, and changes nothing. It returns
// at the first proof that covers all guests, or when every method has responded or timed out.
func (s *Set) Query(ctx context.Context, signs LivenessSignals) Outcome {
	return s.race(ctx, signs, s.methods, func(ctx context.Context, e *entry) (fence.Evidence, error) {
		ctx, cancel := context.WithTimeoutCause(ctx, e.QueryTimeout, ErrTimeout)
		defer cancel()
		return e.Fencer.Query(ctx)
	}, func(e *entry) time.Duration { return e.QueryTimeout })
}

// Fence runs the methods in their configured order and returns at the first proof that covers all guests. After its
// delay, a method is skipped if precheck (which may be nil) returns an error, or if the node has shown a sign of life
// since begun. A sign of life during the attempt aborts it with ErrNodeResponding; the command may or may not have
// reached the device.
func (s *Set) Fence(
	ctx context.Context, begun time.Duration, signs LivenessSignals, precheck func(context.Context) error,
) Outcome {
	fire := func(ctx context.Context, e *entry) (fence.Evidence, error) {
		if !wait.Sleep(ctx, e.Delay) {
			return fence.Evidence{}, context.Cause(ctx)
		}
		if precheck != nil {
			if err := precheck(ctx); err != nil {
				return fence.Evidence{}, err
			}
		}
		if err := checkNoSignSince(begun, signs); err != nil {
			return fence.Evidence{}, err
		}
		ctx, cancel := context.WithTimeoutCause(ctx, e.Timeout, ErrTimeout)
		defer cancel()
		return s.fenceUnlessResponding(ctx, e, begun, signs)
	}
	limit := func(e *entry) time.Duration { return e.Delay + precheckTimeout + e.Timeout }
	out := Outcome{Node: s.node}
	for _, group := range s.groupByOrder() {
		o := s.race(ctx, signs, group, fire, limit)
		out.Results, out.Partial = append(out.Results, o.Results...), append(out.Partial, o.Partial...)
		if out.Proof = o.Proof; out.Proof != nil || ctx.Err() != nil {
			break
		}
	}
	return out
}

// signPollInterval is how often signs of life are checked while a node is being fenced.
const signPollInterval = 20 * time.Millisecond

// fenceUnlessResponding runs one method and aborts it if the node shows a sign of life. An unreachable BMC can become
// reachable just as the node returns.
func (s *Set) fenceUnlessResponding(
	ctx context.Context, e *entry, begun time.Duration, signs LivenessSignals,
) (fence.Evidence, error) {
	ctx, stop := context.WithCancelCause(ctx)
	watched := make(chan struct{})
	s.wg.Go(func() {
		defer close(watched)
		ticker := time.NewTicker(signPollInterval)
		defer ticker.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-ticker.C:
				if err := checkNoSignSince(begun, signs); err != nil {
					stop(err)
				}
			}
		}
	})
	evidence, err := e.Fencer.Fence(ctx)
	if why := context.Cause(ctx); err != nil && errors.Is(why, ErrNodeResponding) {
		err = why
	}
	stop(nil)
	<-watched
	return evidence, err
}

// checkNoSignSince returns ErrNodeResponding if there was a sign of life at or after begun.
func checkNoSignSince(begun time.Duration, signs LivenessSignals) error {
	for _, sign := range signs() {
		if sign.At >= begun {
			return fmt.Errorf("%w: activity detected (%s)", ErrNodeResponding, sign.Kind)
		}
	}
	return nil
}

// precheckTimeout is the time allowed for the precheck of Fence, in addition to a method's own timeout.
const precheckTimeout = 2 * time.Second

// groupByOrder groups the methods by their order, the lowest first.
func (s *Set) groupByOrder() [][]*entry {
	sorted := slices.Clone(s.methods)
	slices.SortStableFunc(sorted, func(a, b *entry) int { return a.Order - b.Order })
	var out [][]*entry
	for i, e := range sorted {
		if i == 0 || sorted[i-1].Order != e.Order {
			out = append(out, nil)
		}
		out[len(out)-1] = append(out[len(out)-1], e)
	}
	return out
}

// grace is how long a race waits past a method's timeout before abandoning it.
const grace = 250 * time.Millisecond

// operation is the call that a race makes on each method.
type operation func(context.Context, *entry) (fence.Evidence, error)

// race runs op on all methods concurrently. It returns at most grace after the longest limit, even if a method hangs.
func (s *Set) race(
	ctx context.Context, signs LivenessSignals, methods []*entry, op operation, limit func(*entry) time.Duration,
) Outcome {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(ErrSuperseded)
	out := Outcome{Node: s.node, Results: make([]Result, len(methods))}
	results := make(chan indexedResult, len(methods))
	var longest time.Duration
	start := s.now()
	for i, e := range methods {
		out.Results[i] = Result{Method: e.Name}
		out.Results[i].Grade, _ = e.Grade()
		longest = max(longest, limit(e))
		s.wg.Go(func() { results <- indexedResult{i, s.try(ctx, e, signs, op)} })
	}
	deadline := time.NewTimer(longest + grace)
	defer deadline.Stop()
	why := s.collect(ctx, &out, results, deadline.C)
	for i := range out.Results {
		if res := &out.Results[i]; res.Proof == nil && res.Err == nil {
			res.fail(why)
			res.Took = s.now() - start
		}
	}
	return out
}

// indexedResult is the result of method i of a race.
type indexedResult struct {
	i      int
	result Result
}

// collect gathers results until one is a complete proof or no more can arrive. It returns the error to record for the
// methods without a result.
func (s *Set) collect(
	ctx context.Context, out *Outcome, results <-chan indexedResult, deadline <-chan time.Time,
) error {
	for range out.Results {
		select {
		case r := <-results:
			out.Results[r.i] = r.result
			p := r.result.Proof
			if p == nil {
				continue
			}
			if s.coversAllGuests(*p) {
				out.Proof = p
				return ErrSuperseded
			}
			out.Partial = append(out.Partial, *p)
		case <-deadline:
			return ErrTimeout
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// coversAllGuests reports whether a proof covers every guest of the node.
func (s *Set) coversAllGuests(p fence.Proof) bool {
	uncovered := slices.ContainsFunc(s.guests, func(id model.VMID) bool { return !p.Covers(id) })
	return p.Kind == fence.Power || len(s.guests) > 0 && !uncovered
}

func (res *Result) fail(err error) { res.Err, res.Reason = err, err.Error() }

// try runs op on one method and judges the evidence.
func (s *Set) try(ctx context.Context, e *entry, signs LivenessSignals, op operation) (res Result) {
	start := s.now()
	res.Method = e.Name
	defer func() { res.Took = s.now() - start }()
	var err error
	if res.Grade, err = e.Grade(); err != nil {
		res.fail(err) // do not contact an unusable device: it could be another machine's BMC
		return res
	}
	select {
	case <-e.idle:
	default:
		res.fail(ErrBusy)
		return res
	}
	defer func() { e.idle <- struct{}{} }()
	res.Evidence, err = op(ctx, e)
	proof, proofErr := fence.Judge(e.Method.Method, res.Evidence, signs())
	switch {
	case err != nil: // evidence from a call that failed is incomplete, and never a proof
		res.fail(err)
	case proofErr != nil:
		res.fail(proofErr)
	default:
		res.Proof = &proof
	}
	return res
}

// Release undoes the lasting effects of fencing, such as blocklist entries, once the node's guests are dead. precheck
// is called right before each step, and an error from it skips that step.
func (s *Set) Release(ctx context.Context, dead fence.Dead, precheck func(context.Context) error) error {
	var errs []error
	for _, e := range s.methods {
		if e.Release != nil {
			errs = append(errs, e.Release(ctx, dead, precheck))
		}
	}
	return errors.Join(errs...)
}

// TestOptions configures a fence test, which checks a method while the node is healthy.
type TestOptions struct {
	// At is the time of the test, in Unix seconds.
	At int64
	// LivenessSignals returns the node's latest heartbeat and lease renewal.
	LivenessSignals LivenessSignals
	// BeforePowerOff is nil for a query-only test. Otherwise one method really powers the node off. BeforePowerOff is
	// called right before the command, and must return an error to prevent it if the node has guests.
	BeforePowerOff func(context.Context) error
	// Names lists the methods to test, in order. Empty means all.
	Names []string
}

// Test tests methods one at a time on a running node. With BeforePowerOff, it stops after the first method that sent
// the power-off command, because the remaining ones would find the node off and seem faulty. Methods that do not
// control the power are tested as usual. The caller stores the results for Env.LastTest.
func (s *Set) Test(ctx context.Context, opts TestOptions) []fence.TestResult {
	var out []fence.TestResult
	for _, e := range s.named(opts.Names) {
		r := fence.TestResult{Method: e.Name, Digest: e.Digest, At: opts.At}
		start := s.now()
		commandSent, err := s.testMethod(ctx, e, opts, &r)
		if err != nil {
			r.Failed, r.PowerOffFailed = err.Error(), commandSent
		}
		r.Took = s.now() - start
		out = append(out, r)
		if commandSent {
			break
		}
	}
	return out
}

// named returns the methods with the given names in that order, or all methods if names is empty.
func (s *Set) named(names []string) []*entry {
	if len(names) == 0 {
		return s.methods
	}
	var out []*entry
	for _, name := range names {
		if i := slices.IndexFunc(s.methods, func(e *entry) bool { return e.Name == name }); i >= 0 {
			out = append(out, s.methods[i])
		}
	}
	return out
}

// testMethod tests one method. commandSent reports whether it attempted to power the node off, successfully or not.
func (s *Set) testMethod(
	ctx context.Context, e *entry, opts TestOptions, r *fence.TestResult,
) (commandSent bool, err error) {
	select {
	case <-e.idle:
	default:
		return false, ErrBusy
	}
	defer func() { e.idle <- struct{}{} }()
	queryCtx, cancel := context.WithTimeoutCause(ctx, e.QueryTimeout, ErrTimeout)
	defer cancel()
	if err := e.Fencer.Test(queryCtx); err != nil || opts.BeforePowerOff == nil || e.Kind == fence.Storage {
		return false, err
	}
	if err := opts.BeforePowerOff(ctx); err != nil {
		return false, err
	}
	if err := s.testPowerOff(ctx, e, opts, r); err != nil {
		return true, err
	}
	r.PoweredOff = true
	return true, nil
}

// testPowerOff powers the node off and checks the method's report against the node's signs of life.
func (s *Set) testPowerOff(ctx context.Context, e *entry, opts TestOptions, r *fence.TestResult) error {
	fenceCtx, cancel := context.WithTimeoutCause(ctx, e.Timeout, ErrTimeout)
	defer cancel()
	ev, err := e.Fencer.Fence(fenceCtx)
	if err != nil {
		return err
	}
	// Evaluate the evidence as if the method had already passed this test. Otherwise an untested method could never
	// pass.
	m := e.Method.Method
	m.LastTest = fence.TestResult{Digest: m.Digest, At: r.At, PoweredOff: true}
	proof, err := fence.Judge(m, ev, nil)
	if err != nil {
		return err
	}
	// Later signs of life reveal a BMC that reports off too early, or that does not control this node.
	verified := s.now()
	if !wait.Sleep(ctx, 2*lateSignWindow) {
		return context.Cause(ctx)
	}
	for _, sign := range opts.LivenessSignals() {
		if !proof.VoidedBy(sign) {
			continue
		}
		if sign.At > verified+lateSignWindow {
			return fmt.Errorf(
				"%w: activity (%s) was detected %v after the node was reported off: the fence device is unreliable",
				fence.ErrAlive, sign.Kind, sign.At-proof.Since,
			)
		}
		r.OffEarlyBy = max(r.OffEarlyBy, sign.At-proof.Since)
	}
	return nil
}

// lateSignWindow is how long after a verified power-off a fence test accepts signs of life that were in flight. The
// node must then be quiet for the same time again, which spans two lease renewals.
const lateSignWindow = 2500 * time.Millisecond

// Methods returns the configured methods and their grades, for `sauh ha status`.
func (s *Set) Methods() []Result {
	var out []Result
	for _, e := range s.methods {
		res := Result{Method: e.Name}
		var err error
		if res.Grade, err = e.Grade(); err != nil {
			res.fail(err)
		}
		out = append(out, res)
	}
	return out
}

// Digests returns the digest of each method's configuration, by method name.
func (s *Set) Digests() map[string]string {
	out := map[string]string{}
	for _, e := range s.methods {
		out[e.Name] = e.Digest
	}
	return out
}
