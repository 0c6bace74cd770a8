package fencing

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	corefence "sauh.dev/sauh/internal/core/fence"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ha/fence"
	"sauh.dev/sauh/internal/host/rados"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// FencerDeps are the dependencies of [Fencer].
type FencerDeps struct {
	Node     string
	Log      *slog.Logger
	Store    store.Store
	Cache    *storecache.Cache
	Liveness leaseLiveness
	// Heartbeat returns a node's last heartbeat.
	Heartbeat func(node string) (corefence.Sign, bool)
	Quorate   func() bool
	// Profile scales the timeout for restoring storage access on slow machines.
	Profile lease.Params
}

// Fencer queries and triggers the fence methods of ha/fence.cfg on the HA manager's behalf, and tests them
// periodically. A method is a BMC (IPMI or Redfish) or the Ceph blocklist. The manager decides what a result proves,
// and for how long.
type Fencer struct {
	FencerDeps

	active atomic.Bool // this node is the active manager

	wg sync.WaitGroup
	mu sync.Mutex
	// sets has a separate set per method and purpose, so that a hanging query does not block a power-off.
	sets   map[SetKey]cachedSet    // guarded by mu, as all below
	logged map[string]loggedResult // by node and method: the last logged result
	// by node: one more than the node's epoch at its last removal from the blocklist
	unblocked map[string]uint64
	busy      map[string]bool // nodes that are being added to or removed from the blocklist; never both at once
}

// NewFencer returns a new [Fencer]. It starts nothing.
func NewFencer(d FencerDeps) *Fencer {
	return &Fencer{
		FencerDeps: d, sets: map[SetKey]cachedSet{}, logged: map[string]loggedResult{},
		unblocked: map[string]uint64{}, busy: map[string]bool{},
	}
}

// loggedResult is a method's last logged result, and when it was logged.
type loggedResult struct {
	Kind   string // its ha.ErrorClass
	Logged time.Duration
}

// relogInterval is how often an unchanged failure is logged again.
const relogInterval = time.Minute

// Liveness reports when other nodes last renewed their leases.
type Liveness interface {
	Online(node string) bool
	Renewed(node string) (at time.Duration, ok bool)
}

// leaseLiveness also reports whether this node has a valid lease. Valid also returns the node's epoch (a counter that
// rises each time the node is fenced).
type leaseLiveness interface {
	Liveness
	Valid() (epoch uint64, ok bool)
}

// SetKey identifies a set of methods. Method "" means all methods of the node.
type SetKey struct{ Node, Method, Purpose string }

// cachedSet is a set of methods, with a fingerprint of the inputs that it was built from.
type cachedSet struct {
	*fence.Set
	inputs string
}

// Wait closes all methods and waits for their goroutines.
func (f *Fencer) Wait() {
	f.mu.Lock()
	sets := f.sets
	f.sets = map[SetKey]cachedSet{}
	f.mu.Unlock()
	for _, s := range sets {
		s.Close()
	}
	f.wg.Wait()
}

// methodsFor lists the sections of ha/fence.cfg for a node. An unreadable file has none, which leaves fencing by lease.
func methodsFor(s storecache.Snapshot, node string) ([]pveconf.FenceMethod, int64) {
	cfg, err := storecache.Decode(s, state.FenceCfgKey, pveconf.ParseFence)
	if err != nil {
		return nil, 0
	}
	var out []pveconf.FenceMethod
	for _, m := range cfg.Value {
		if m.For(node) {
			out = append(out, m)
		}
	}
	return out, cfg.Revision
}

// TestResultsOf returns the last fence test of each of a node's methods.
func TestResultsOf(s storecache.Snapshot, node string) (map[string]corefence.TestResult, int64) {
	// a record that cannot be decoded counts as untested
	rec, _ := storecache.Get[[]corefence.TestResult](s, model.HAFenceTestPrefix+node)
	out := map[string]corefence.TestResult{}
	for _, r := range rec.Value {
		out[r.Method] = r
	}
	return out, rec.Revision
}

// Set returns the methods that key names. It rebuilds them if their configuration or inputs have changed.
func (f *Fencer) Set(snap storecache.Snapshot, key SetKey) *fence.Set {
	cfg, rev := methodsFor(snap, key.Node)
	tests, testsRevision := TestResultsOf(snap, key.Node)
	node, _ := storecache.Get[model.Node](snap, model.NodePrefix+key.Node)
	// if storage.cfg is unreadable, the blocklist counts as fencing no guest
	storages, _ := storecache.Decode(snap, state.StorageCfgKey, pveconf.ParseStorages)
	guests := guestsToFence(snap, key.Node, storages.Value)
	inputs := fmt.Sprint(rev, testsRevision, node.Revision, storages.Revision, guests, secretsVersion(snap))
	f.mu.Lock()
	defer f.mu.Unlock()
	old, ok := f.sets[key]
	if ok && old.inputs == inputs {
		return old.Set
	}
	if ok {
		f.wg.Go(old.Close)
	}
	if key.Method != "" {
		cfg = slices.DeleteFunc(cfg, func(m pveconf.FenceMethod) bool { return m.Name() != key.Method })
	}
	s := fence.Build(cfg, fence.Node{
		Name: key.Node, UUID: node.Value.UUID, Addresses: node.Value.AllAddresses(), Guests: guests,
		RBD: UsableRBD(storages.Value),
	}, fence.Env{
		Secret: func(path string) (string, error) {
			kv, ok := snap.Get(model.ConfigPrefix + path)
			if !ok {
				return "", model.Errorf(model.ErrNotFound, "file %s does not exist", path)
			}
			return string(kv.Value), nil
		},
		LastTest: func(method string) corefence.TestResult { return tests[method] },
		Members:  func() []string { return memberAddresses(f.Cache.Snapshot()) },
		Run:      rados.Output, Now: sys.BootTime, Wall: time.Now, Profile: f.Profile,
	})
	f.sets[key] = cachedSet{s, inputs}
	return s
}

// memberAddresses returns all addresses of all nodes.
func memberAddresses(s storecache.Snapshot) (all []string) {
	nodes, _ := storecache.List[model.Node](s, model.NodePrefix) // unreadable records are skipped
	for _, n := range nodes {
		all = append(all, n.Value.AllAddresses()...)
	}
	return all
}

// secretsVersion returns a number that changes when the password of a fence device changes.
func secretsVersion(s storecache.Snapshot) (newest int64) {
	for kv := range s.All(model.ConfigPrefix + "priv/fence/") {
		newest += kv.ModRevision
	}
	return newest
}

// guestsToFence returns a node's guests with their disks.
func guestsToFence(s storecache.Snapshot, node string, storages []pveconf.Storage) []corefence.Guest {
	var out []corefence.Guest
	for kv := range s.All(model.ConfigPrefix + "nodes/" + node + "/") {
		if _, id, ok := state.GuestAt(s, kv.Key); ok {
			out = append(out, corefence.Guest{
				VMID: id, Disks: DisksToFence(state.GuestOf(s, kv.Key, kv.Value, node, id).Config, storages),
			})
		}
	}
	return out
}

// UsableRBD names the RBD storages that guests can use.
func UsableRBD(all []pveconf.Storage) []string {
	usable := slices.DeleteFunc(slices.Clone(all), func(s pveconf.Storage) bool {
		return s.Unsupported != "" || s.Disable
	})
	return storages.OnRBD(usable)
}

// LivenessSignals returns a node's latest lease renewal and heartbeat.
func (f *Fencer) LivenessSignals(node string) []corefence.Sign {
	var out []corefence.Sign
	if at, ok := f.Liveness.Renewed(node); ok {
		out = append(out, corefence.Sign{Kind: corefence.Renewal, At: at})
	}
	if sign, ok := f.Heartbeat(node); ok {
		out = append(out, sign)
	}
	return out
}

// SinceContact returns the time since another node's last sign of life. It is 0 unless this node has received
// heartbeats from it and has quorum itself.
func (f *Fencer) SinceContact(node string) time.Duration {
	last, ok := f.Heartbeat(node)
	if !ok || node == f.Node || !f.Quorate() {
		return 0
	}
	renewed, _ := f.Liveness.Renewed(node)
	return sys.BootTime() - max(last.At, renewed)
}

// Describe fills in a member's fence methods and signs of life for the manager.
func (f *Fencer) Describe(snap storecache.Snapshot, m *ha.Member) {
	now, lastContact := sys.BootTime(), time.Duration(-1)
	for _, s := range f.LivenessSignals(m.Name) {
		lastContact = max(lastContact, s.At)
		m.Heartbeats = m.Heartbeats || s.Kind == corefence.Heartbeat
	}
	if lastContact >= 0 {
		m.SinceContact = max(now-lastContact, 1)
	}
	cfg, _ := methodsFor(snap, m.Name)
	if len(cfg) == 0 {
		return
	}
	for _, info := range f.Set(snap, SetKey{Node: m.Name}).Methods() {
		method := ha.FenceMethod{
			Name: info.Method, Blocklist: IsBlocklist(info.Method), Usable: info.Grade != corefence.Unusable,
		}
		if i := slices.IndexFunc(cfg, func(c pveconf.FenceMethod) bool { return c.Name() == info.Method }); i >= 0 {
			method.Order = cfg[i].Order
		}
		m.Fencing = append(m.Fencing, method)
	}
}

// IsBlocklist reports whether a method's name is that of a Ceph blocklist method.
func IsBlocklist(method string) bool { return strings.HasPrefix(method, pveconf.FenceCeph+":") }

// Execute executes the manager's QueryPower and TriggerFence actions.
func (f *Fencer) Execute(ctx context.Context, a ha.Action) (ha.Event, error) {
	switch a := a.(type) {
	case ha.QueryPower:
		return f.query(ctx, a)
	case ha.TriggerFence:
		return f.trigger(ctx, a)
	}
	return nil, fmt.Errorf("unsupported fencing action %T", a)
}

// query asks one method for the node's power state.
func (f *Fencer) query(ctx context.Context, a ha.QueryPower) (ha.Event, error) {
	s := f.Set(f.Cache.Snapshot(), SetKey{a.Node, a.Method, "ask"})
	proof, err := f.proofOf(a.Node, a.Method, s.Query(ctx, func() []corefence.Sign {
		return f.LivenessSignals(a.Node)
	}))
	switch {
	case err == nil:
		return ha.FenceResult{Action: a, Off: proof.Kind == corefence.Power, Lasted: proof.Lasted}, nil
	case IsRefusal(err):
		return ha.FenceResult{Action: a}, nil
	}
	return nil, err
}

// IsRefusal reports whether the fence device responded, but its response does not prove that the node is off.
func IsRefusal(err error) bool {
	return errors.Is(err, corefence.ErrNotOff) || errors.Is(err, corefence.ErrNotVerified) ||
		errors.Is(err, corefence.ErrAlive)
}

// trigger makes one method power off or blocklist the node, if the manager's decision is still valid.
func (f *Fencer) trigger(ctx context.Context, a ha.TriggerFence) (ha.Event, error) {
	start := sys.BootTime()
	if IsBlocklist(a.Method) {
		done, ok := f.lockNode(a.Node)
		if !ok {
			return nil, model.Errorf(model.ErrBusy, "storage access for %s is being restored", a.Node)
		}
		defer done()
	}
	s := f.Set(f.Cache.Snapshot(), SetKey{a.Node, a.Method, "shoot"})
	signs := func() []corefence.Sign { return f.signalsForTrigger(a) }
	proof, err := f.proofOf(a.Node, a.Method, s.Fence(ctx, start, signs, func(ctx context.Context) error {
		if err := f.recheck(ctx, a); err != nil {
			return err
		}
		f.Log.Warn("ha: "+a.Why(), "node", a.Node, "method", a.Method)
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(f.unblocked, a.Node) // the node may be blocklisted now, whatever the result
		return nil
	}))
	switch {
	case errors.Is(err, fence.ErrNodeResponding):
		return nil, model.Errorf(model.ErrBusy, "fence %s with %s: %s", a.Node, a.Method, err)
	case err != nil:
		return nil, fmt.Errorf("fence %s with %s: %w", a.Node, a.Method, err)
	}
	f.Log.Warn("ha: node fenced by fence device", "node", a.Node, "method", a.Method)
	if a.Blocklist {
		return ha.FenceResult{Action: a, Guests: proof.Guests}, nil
	}
	return ha.ActionDone{Action: a}, nil
}

// signalsForTrigger returns the node's liveness signals during a TriggerFence action. Any change of its liveness record
// (the store key that a node rewrites to renew its lease) since the manager's decision counts as a signal, whether the
// node has renewed its lease or was fenced by other means.
func (f *Fencer) signalsForTrigger(a ha.TriggerFence) []corefence.Sign {
	out := f.LivenessSignals(a.Node)
	live, err := storecache.Get[model.Live](f.Cache.Snapshot(), model.LivePrefix+a.Node)
	if err == nil && live.Revision > a.LiveRevision {
		out = append(out, corefence.Sign{Kind: corefence.Renewal, At: sys.BootTime()})
	}
	return out
}

// recheckTimeout bounds the store reads before a trigger, so that their result is still current when the command is
// sent.
const recheckTimeout = 2 * time.Second

// recheck reads the store and returns an error if the trigger is no longer justified: the node has renewed or been
// fenced, or this node is not the manager or has no lease. Otherwise a decision that was delayed, for example by a
// pause of this process, could power off a healthy node.
func (f *Fencer) recheck(ctx context.Context, a ha.TriggerFence) error {
	ctx, cancel := context.WithTimeout(ctx, recheckTimeout)
	defer cancel()
	var live model.Live
	revision, err := readLinearizable(ctx, f.Store, model.LivePrefix+a.Node, &live)
	if err == nil && revision != a.LiveRevision {
		err = model.Errorf(model.ErrBusy, "%s has responded or been fenced since fencing was requested", a.Node)
	}
	return cmp.Or(err, f.checkManager(ctx))
}

// checkManager returns an error unless this node is the manager and has a valid lease.
func (f *Fencer) checkManager(ctx context.Context) error {
	var manager model.Manager
	if _, err := readLinearizable(ctx, f.Store, model.ManagerKey, &manager); err != nil {
		return err
	}
	if manager.Node != f.Node {
		return model.Errorf(model.ErrBusy, "%s is no longer the HA manager", f.Node)
	}
	if _, ok := f.Liveness.Valid(); !ok {
		return model.Errorf(model.ErrBusy, "%s has no valid lease", f.Node)
	}
	return nil
}

// lockNode keeps a node from being added to and removed from the blocklist concurrently, which would have an undefined
// result.
func (f *Fencer) lockNode(node string) (done func(), ok bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.busy[node] {
		return nil, false
	}
	f.busy[node] = true
	return func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(f.busy, node)
	}, true
}

// proofOf returns a method's proof that the node can no longer write (it is off or blocklisted), or the reason why
// there is none. A partial proof covers only some of the node's guests. It logs the result if it has changed.
func (f *Fencer) proofOf(node, method string, out fence.Outcome) (corefence.Proof, error) {
	proof := out.Proof
	if proof == nil && len(out.Partial) > 0 {
		proof = &out.Partial[0]
	}
	err := error(model.Errorf(model.ErrNotFound, "%s is no longer in ha/fence.cfg", method))
	if len(out.Results) > 0 {
		err = cmp.Or(out.Results[0].Err, errors.New("the method returned no result"))
	}
	reason := err.Error()
	switch {
	case proof == nil:
	case proof.Kind == corefence.Storage:
		reason = fmt.Sprintf("%s blocks storage access by %s for guests %v", method, node, proof.Guests)
	default:
		reason = method + " confirms that " + node + " is powered off"
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	now, key := sys.BootTime(), node+" "+method
	if last, ok := f.logged[key]; !ok || last.Kind != ha.ErrorClass(reason) ||
		proof == nil && now-last.Logged >= relogInterval {
		f.logged[key] = loggedResult{ha.ErrorClass(reason), now}
		level := slog.LevelInfo
		if proof == nil && !IsRefusal(err) {
			level = slog.LevelWarn
		}
		f.Log.Log(context.Background(), level, "ha: fencing method result", "node", node, "method", method, "result",
			reason)
	}
	if proof == nil {
		return corefence.Proof{}, err
	}
	return *proof, nil
}

// Methods returns a node's configured methods, each with its grade: how far its last test lets HA trust it.
func (f *Fencer) Methods(node string) ([]fence.Result, error) {
	snap := f.Cache.Snapshot()
	if _, err := storecache.Decode(snap, state.FenceCfgKey, pveconf.ParseFence); err != nil {
		return nil, err
	}
	return f.Set(snap, SetKey{Node: node}).Methods(), nil
}

const (
	// testInterval is how often a method is tested. retestInterval applies after a failure, so that a repaired BMC is
	// soon used again.
	testInterval   = time.Hour
	retestInterval = time.Minute
	// testPollInterval is how often due tests are checked for.
	testPollInterval = 10 * time.Second
)

// releaseInterval is how often the manager checks for fenced nodes that have returned. While such a node is
// blocklisted, guests that are recovered there cannot start.
const releaseInterval = time.Second

// Run runs the due fence tests while this node is the manager. These tests only query the devices.
func (f *Fencer) Run(ctx context.Context) { f.whileActive(ctx, testPollInterval, f.runDueTests) }

// Readmit removes returned nodes from the blocklist while this node is the manager.
func (f *Fencer) Readmit(ctx context.Context) { f.whileActive(ctx, releaseInterval, f.unblockReturned) }

func (f *Fencer) whileActive(ctx context.Context, interval time.Duration, do func(context.Context)) {
	for ctx.Err() == nil {
		began := time.Now()
		if f.active.Load() && f.Quorate() {
			do(ctx)
		}
		state.SleepAfterAttempt(ctx, began, interval, f.Profile.Stretch(testPollInterval))
	}
}

func (f *Fencer) runDueTests(ctx context.Context) {
	snap := f.Cache.Snapshot()
	nodes, _ := storecache.List[model.Node](snap, model.NodePrefix)
	for name := range nodes {
		if name != f.Node && !f.Liveness.Online(name) {
			continue
		}
		due := f.dueTests(snap, name, time.Now())
		if len(due) == 0 {
			continue
		}
		if _, err := f.testMethods(ctx, name, nil, due); err != nil && ctx.Err() == nil {
			f.Log.Warn("cannot record fence device test", "node", name, "err", err)
		}
	}
}

// dueTests lists a node's methods that have no recent test of their current configuration. A failed power-off test is
// not retried early, because only the operator can repeat it.
func (f *Fencer) dueTests(snap storecache.Snapshot, node string, now time.Time) []string {
	cfg, _ := methodsFor(snap, node)
	if len(cfg) == 0 {
		return nil
	}
	tests, _ := TestResultsOf(snap, node)
	digests := f.Set(snap, SetKey{Node: node}).Digests()
	var out []string
	for _, m := range cfg {
		r, tested := tests[m.Name()]
		every := testInterval
		if r.Failed != "" && !r.PowerOffFailed {
			every = retestInterval
		}
		if !tested || r.Digest != digests[m.Name()] || now.Sub(time.Unix(r.At, 0)) > every {
			out = append(out, m.Name())
		}
	}
	return out
}

// Test tests a node's methods and records the results. If powerOff is set, one method really powers the node off. The
// node must then be another one that is online and has no guests, and it must be in maintenance mode or HA must be
// disarmed.
func (f *Fencer) Test(ctx context.Context, node string, powerOff bool) ([]corefence.TestResult, error) {
	snap := f.Cache.Snapshot()
	switch {
	case node != f.Node && !f.Liveness.Online(node):
		return nil, model.Errorf(model.ErrUnavailable,
			"node %s is not online; a fence device test requires a running node", node)
	case powerOff && node == f.Node:
		return nil, model.Errorf(model.ErrInvalid, "%s cannot test powering itself off; run the test on another node",
			node)
	}
	names := testOrder(snap, node)
	if len(names) == 0 {
		return nil, model.Errorf(model.ErrNotFound, "ha/fence.cfg has no method for node %s", node)
	}
	if !powerOff {
		return f.testMethods(ctx, node, nil, names)
	}
	vacant := func(ctx context.Context) error { return f.checkVacant(ctx, node) }
	if err := vacant(ctx); err != nil {
		return nil, err
	}
	return f.testMethods(ctx, node, vacant, names)
}

// testOrder returns the names of a node's methods in test order. A power-off test ends with the first method that sends
// the power-off command, so methods without such a test come first, then those that failed it, then those that passed.
// Repeating the test thus covers each of them.
func testOrder(snap storecache.Snapshot, node string) []string {
	cfg, _ := methodsFor(snap, node)
	tests, _ := TestResultsOf(snap, node)
	rank := func(m pveconf.FenceMethod) int {
		r := tests[m.Name()]
		switch {
		case IsBlocklist(m.Name()):
			return 0 // it powers nothing off, so it does not end the test
		case r.PowerOffFailed:
			return 2
		case r.PoweredOff:
			return 3
		}
		return 1
	}
	slices.SortStableFunc(cfg, func(a, b pveconf.FenceMethod) int { return rank(a) - rank(b) })
	var names []string
	for _, m := range cfg {
		names = append(names, m.Name())
	}
	return names
}

// vacantTimeout bounds the store reads of checkVacant.
const vacantTimeout = 5 * time.Second

// checkVacant reads the store and returns an error if a test must not power the node off, because it has guests or HA
// could give it some.
func (f *Fencer) checkVacant(ctx context.Context, node string) error {
	ctx, cancel := context.WithTimeout(ctx, vacantTimeout)
	defer cancel()
	var request ha.NodeRequest
	var mode ha.Mode
	_, err := readLinearizable(ctx, f.Store, model.HARequestPrefix+node, &request)
	_, merr := readLinearizable(ctx, f.Store, model.HAModeKey, &mode)
	guests, _, gerr := f.Store.List(ctx, model.ConfigPrefix+"nodes/"+node+"/", store.Linearizable)
	migrations, _, ierr := f.Store.List(ctx, model.IntentPrefix, store.Linearizable)
	if err := errors.Join(err, merr, gerr, ierr); err != nil {
		return fmt.Errorf("check %s for guests: %w", node, err)
	}
	if now := time.Now().Unix(); !request.Maintenance && request.DisarmAt(now) == ha.Armed && mode.At(now) == ha.Armed {
		return model.Errorf(model.ErrBusy,
			"HA may start guests on %s during the test; run `sauh ha maintenance on %s` first", node, node)
	}
	for _, kv := range guests {
		if _, id, ok := model.ParseGuestConfigKey(kv.Key); ok && !state.IsStray(f.Cache.Snapshot(), kv.Key) {
			return model.Errorf(model.ErrBusy,
				"guest %s is on %s; migrate all guests away first, for example with `sauh ha maintenance on %s`",
				id, node, node)
		}
	}
	for _, kv := range migrations {
		var migration model.Intent
		if err := json.Unmarshal(kv.Value, &migration); err != nil || migration.Source == node ||
			migration.Target == node {
			return model.Errorf(model.ErrBusy, "guest %s is being migrated; wait for the migration to finish",
				strings.TrimPrefix(kv.Key, model.IntentPrefix))
		}
	}
	return nil
}

// readLinearizable reads a record into out and returns its revision, or 0 if it does not exist.
func readLinearizable(ctx context.Context, st store.Store, key string, out any) (int64, error) {
	kv, err := st.Get(ctx, key, store.Linearizable)
	switch {
	case errors.Is(err, store.ErrNotFound):
		return 0, nil
	case err != nil:
		return 0, err
	}
	if err := json.Unmarshal(kv.Value, out); err != nil {
		return 0, fmt.Errorf("read %s: %w", key, err)
	}
	return kv.ModRevision, nil
}

// testMethods tests the named methods and records the results. beforePowerOff is nil for a query-only test, and
// otherwise runs right before the power-off.
func (f *Fencer) testMethods(
	ctx context.Context, node string, beforePowerOff func(context.Context) error, names []string,
) ([]corefence.TestResult, error) {
	s := f.Set(f.Cache.Snapshot(), SetKey{Node: node, Purpose: "rehearse"})
	results := s.Test(ctx, fence.TestOptions{
		At: time.Now().Unix(), LivenessSignals: func() []corefence.Sign {
			return f.LivenessSignals(node)
		}, BeforePowerOff: beforePowerOff, Names: names,
	})
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if failed := func(r corefence.TestResult) bool { return r.Failed != "" }; beforePowerOff == nil &&
		slices.ContainsFunc(results, failed) && f.unresponsive(node) {
		return nil, model.Errorf(model.ErrUnavailable,
			"node %s became unresponsive during the test, so the result is inconclusive", node)
	}
	for _, r := range results {
		if r.Failed != "" {
			f.Log.Warn("fence device test failed, the method is disabled until a test passes", "node", node, "method",
				r.Method, "why", r.Failed)
		}
	}
	var out []corefence.TestResult
	err := state.EditFile(ctx, f.Store, "record the fence device test of "+node, model.HAFenceTestPrefix+
		node, func(old []byte) ([]byte, error) {
		var before []corefence.TestResult
		if len(old) > 0 && json.Unmarshal(old, &before) != nil {
			before = nil
		}
		out = mergeTestResults(before, results)
		return state.MustJSON(out), nil
	})
	return out, err
}

// unresponsive reports whether another node may be failing: its last sign of life is older than a healthy node's would
// be.
func (f *Fencer) unresponsive(node string) bool {
	const maxHealthyAge = 2 * time.Second
	now := sys.BootTime()
	return node != f.Node && !slices.ContainsFunc(f.LivenessSignals(node), func(s corefence.Sign) bool {
		return now-s.At <= maxHealthyAge
	})
}

// mergeTestResults adds results to the earlier ones. The findings of a power-off test survive a query-only test, so a
// BMC that reported a false "off" is trusted again only after it passes a power-off test.
func mergeTestResults(before, results []corefence.TestResult) []corefence.TestResult {
	out := slices.Clone(before)
	for _, r := range results {
		i := slices.IndexFunc(out, func(o corefence.TestResult) bool { return o.Method == r.Method })
		if i < 0 {
			out = append(out, r)
			continue
		}
		if old := out[i]; old.Digest == r.Digest && !r.PoweredOff && !r.PowerOffFailed {
			switch {
			case old.PowerOffFailed:
				r.PowerOffFailed, r.Failed = true, old.Failed
			case old.PoweredOff:
				r.PoweredOff, r.OffEarlyBy, r.Took = true, old.OffEarlyBy, old.Took
			}
		}
		out[i] = r
	}
	return out
}

// unblockReturned removes from the blocklist the nodes that have killed their guests and registered again.
func (f *Fencer) unblockReturned(ctx context.Context) {
	snap := f.Cache.Snapshot()
	records, _ := storecache.List[model.Live](snap, model.LivePrefix)
	for node, l := range records {
		cfg, _ := methodsFor(snap, node)
		blocklist := slices.ContainsFunc(cfg, func(m pveconf.FenceMethod) bool { return IsBlocklist(m.Name()) })
		f.mu.Lock()
		unblockedBelowEpoch := f.unblocked[node]
		f.mu.Unlock()
		if !blocklist || l.Value.Fenced || l.Value.CleanShutdown || !f.Liveness.Online(node) && node != f.Node ||
			unblockedBelowEpoch > l.Value.Epoch {
			continue
		}
		f.unblock(ctx, snap, node, l.Value.Epoch)
	}
}

// unblockTimeout bounds one removal from the blocklist, so that unresponsive Ceph monitors delay neither other nodes
// nor a new fencing of this one.
const unblockTimeout = 6 * time.Second

// checkReturned returns an error if a node must stay on the blocklist: it is offline or was fenced again, or this node
// is no longer the manager.
func (f *Fencer) checkReturned(ctx context.Context, node string, epoch uint64) error {
	var live model.Live
	revision, err := readLinearizable(ctx, f.Store, model.LivePrefix+node, &live)
	switch {
	case err != nil:
		return err
	case revision == 0 || live.Fenced || live.CleanShutdown || live.Epoch != epoch ||
		node != f.Node && !f.Liveness.Online(node):
		return model.Errorf(model.ErrBusy, "%s is no longer online with epoch %d", node, epoch)
	}
	return f.checkManager(ctx)
}

// recordUnblock tells a node that it was blocklisted, right before the entry is removed. The node then restarts the
// guests whose Ceph connections were affected.
func (f *Fencer) recordUnblock(ctx context.Context, node string) error {
	return state.EditRecord(ctx, f.Store, "record that "+node+" has storage access again", model.HAServedPrefix+
		node, func([]byte) ([]byte, error) {
		return state.MustJSON(time.Now().UnixNano()), nil
	})
}

// unblock removes a node with this epoch from the blocklist, unless it is being blocklisted right now.
func (f *Fencer) unblock(ctx context.Context, snap storecache.Snapshot, node string, epoch uint64) {
	done, ok := f.lockNode(node)
	if !ok {
		return
	}
	defer done()
	ctx, cancel := context.WithTimeout(ctx, f.Profile.Stretch(unblockTimeout))
	defer cancel()
	beforeRemoval := func(ctx context.Context) error {
		if err := f.recordUnblock(ctx, node); err != nil {
			return err
		}
		return f.checkReturned(ctx, node, epoch) // last, so that nothing comes between this check and the removal
	}
	err := f.Set(snap, SetKey{
		Node: node, Purpose: "release",
	}).Release(ctx, corefence.Dead{Node: node, Epoch: epoch}, beforeRemoval)
	f.mu.Lock()
	defer f.mu.Unlock()
	if err == nil {
		f.unblocked[node] = epoch + 1
		return
	}
	key, now := node+" is back", sys.BootTime()
	if last, ok := f.logged[key]; !ok || now-last.Logged >= relogInterval {
		f.logged[key] = loggedResult{Logged: now}
		f.Log.Warn("cannot restore storage access for a returned node, retrying", "node", node, "err", err)
	}
}

// DisksToFence describes a guest's disks for storage fencing.
func DisksToFence(conf *pveconf.Guest, all []pveconf.Storage) []corefence.Disk {
	var out []corefence.Disk
	for _, d := range conf.Disks() {
		name, image, _ := strings.Cut(d.Volume, ":")
		disk := corefence.Disk{Storage: name, Writable: !d.ReadOnly && !d.CDROM}
		if i := slices.IndexFunc(all, func(s pveconf.Storage) bool {
			return s.ID == name && s.Type == storages.TypeRBD
		}); i >= 0 {
			disk.Image = rbdImage(all[i].Section, image)
		}
		out = append(out, disk)
	}
	return out
}

// rbdImage returns an image's name for the rbd command: pool/name, or pool/namespace/name.
func rbdImage(s pveconf.Section, image string) string {
	// a clone's name may be prefixed with its base; "rbd" is the default pool, as in Proxmox VE
	parts := []string{"rbd", storage.BaseName(image)}
	if pool, ok := s.Get("pool"); ok {
		parts[0] = pool
	}
	if namespace, ok := s.Get("namespace"); ok {
		parts = slices.Insert(parts, 1, namespace)
	}
	return strings.Join(parts, "/")
}

// SetActive reports to the fencer whether this node is the active HA manager.
func (f *Fencer) SetActive(active bool) { f.active.Store(active) }
