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
	Mirror   *storecache.Mirror
	Liveness entitled
	// Heartbeat is when the last one of a node arrived.
	Heartbeat func(node string) (corefence.Sign, bool)
	Quorate   func() bool
	// Profile lengthens the time for restoring storage access on slow machines.
	Profile lease.Params
}

// Fencer has the methods of ha/fence.cfg asked and fired when the manager says so, and rehearses them while nothing is wrong. What an answer proves,
// and for how long, is the manager's to say.
type Fencer struct {
	FencerDeps

	active atomic.Bool // this node's manager is the one that decides

	wg sync.WaitGroup
	mu sync.Mutex
	// sets are the methods, each alone and once a purpose: a BMC that hangs while it is asked keeps nobody from shooting.
	sets  map[SetKey]builtSet // guarded by mu, as all below
	said  map[string]saying   // by node and method: what it said last
	freed map[string]uint64   // by node: the epoch up to which the storage serves it again
	busy  map[string]bool     // nodes that are being shot, or served again: never both at once
}

// NewFencer returns a new [Fencer]. It starts nothing.
func NewFencer(d FencerDeps) *Fencer {
	return &Fencer{
		FencerDeps: d, sets: map[SetKey]builtSet{}, said: map[string]saying{},
		freed: map[string]uint64{}, busy: map[string]bool{},
	}
}

// saying is what a method said, and when it was logged.
type saying struct {
	Kind   string // ha.RefusalKind of it
	Logged time.Duration
}

// sayAgain is the age at which a refusal is logged once more that has not changed.
const sayAgain = time.Minute

// Liveness knows when other nodes were last heard of.
type Liveness interface {
	Online(node string) bool
	Renewed(node string) (at time.Duration, ok bool)
}

// entitled knows beside that whether this node has a lease.
type entitled interface {
	Liveness
	Valid() (epoch uint64, ok bool)
}

// SetKey names a set; method "" is all of the node's.
type SetKey struct{ Node, Method, Purpose string }

// builtSet is a set and what it was built from.
type builtSet struct {
	*fence.Set
	from string
}

// Wait returns when nothing of it runs any more.
func (f *Fencer) Wait() {
	f.mu.Lock()
	sets := f.sets
	f.sets = map[SetKey]builtSet{}
	f.mu.Unlock()
	for _, s := range sets {
		s.Close()
	}
	f.wg.Wait()
}

// methodsFor lists the sections of ha/fence.cfg for a node; a file that cannot be read has none, and the lease goes on.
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

// TestResultsOf are the last rehearsals of a node's methods.
func TestResultsOf(s storecache.Snapshot, node string) (map[string]corefence.Rehearsal, int64) {
	rec, _ := storecache.Get[[]corefence.Rehearsal](s, model.HARehearsals+node) // what cannot be read was never made
	out := map[string]corefence.Rehearsal{}
	for _, r := range rec.Value {
		out[r.Method] = r
	}
	return out, rec.Revision
}

// Set is the methods of a node, or the one named, for a purpose: built anew when something that it rests on changed.
func (f *Fencer) Set(snap storecache.Snapshot, key SetKey) *fence.Set {
	cfg, rev := methodsFor(snap, key.Node)
	rehearsals, tried := TestResultsOf(snap, key.Node)
	node, _ := storecache.Get[model.Node](snap, model.NodePrefix+key.Node)
	storages, _ := storecache.Decode(snap, state.StorageCfgKey, pveconf.ParseStorages) // one that cannot be read has none, and nobody is covered
	guests := guestsToFence(snap, key.Node, storages.Value)
	from := fmt.Sprint(rev, tried, node.Revision, storages.Revision, guests, secretsOf(snap))
	f.mu.Lock()
	defer f.mu.Unlock()
	old, ok := f.sets[key]
	if ok && old.from == from {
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
		Rehearsal: func(method string) corefence.Rehearsal { return rehearsals[method] },
		Members:   func() []string { return memberAddresses(f.Mirror.Snapshot()) },
		Run:       rados.Output, Now: sys.BootTime, Wall: time.Now, Profile: f.Profile,
	})
	f.sets[key] = builtSet{s, from}
	return s
}

// memberAddresses are those of all nodes, in both networks.
func memberAddresses(s storecache.Snapshot) (all []string) {
	nodes, _ := storecache.List[model.Node](s, model.NodePrefix) // one that cannot be read is no member to Ceph
	for _, n := range nodes {
		all = append(all, n.Value.AllAddresses()...)
	}
	return all
}

// secretsOf tells one state of the passwords from another.
func secretsOf(s storecache.Snapshot) (newest int64) {
	for kv := range s.All(model.ConfigPrefix + "priv/fence/") {
		newest += kv.ModRevision
	}
	return newest
}

// guestsToFence are the guests under a node's path with their disks.
func guestsToFence(s storecache.Snapshot, node string, storages []pveconf.Storage) []corefence.Guest {
	var out []corefence.Guest
	for kv := range s.All(model.ConfigPrefix + "nodes/" + node + "/") {
		if _, id, ok := state.GuestAt(s, kv.Key); ok {
			out = append(out, corefence.Guest{VMID: id, Disks: DisksToFence(state.GuestOf(s, kv.Key, kv.Value, node, id).Config, storages)})
		}
	}
	return out
}

// UsableRBD names the RBD storages that guests can use.
func UsableRBD(all []pveconf.Storage) []string {
	usable := slices.DeleteFunc(slices.Clone(all), func(s pveconf.Storage) bool { return s.Unsupported != "" || s.Disable })
	return storages.OnRBD(usable)
}

// Signs are the last times that a node was heard of.
func (f *Fencer) Signs(node string) []corefence.Sign {
	var out []corefence.Sign
	if at, ok := f.Liveness.Renewed(node); ok {
		out = append(out, corefence.Sign{Kind: corefence.Renewal, At: at})
	}
	if sign, ok := f.Heartbeat(node); ok {
		out = append(out, sign)
	}
	return out
}

// Silence is the time since another node's last sign of life. It is 0 unless this node has received heartbeats from it
// and has quorum itself.
func (f *Fencer) Silence(node string) time.Duration {
	last, ok := f.Heartbeat(node)
	if !ok || node == f.Node || !f.Quorate() {
		return 0
	}
	renewed, _ := f.Liveness.Renewed(node)
	return sys.BootTime() - max(last.At, renewed)
}

// Describe fills in what the manager has to know about the ways to prove a member dead.
func (f *Fencer) Describe(snap storecache.Snapshot, m *ha.Member) {
	now, heard := sys.BootTime(), time.Duration(-1)
	for _, s := range f.Signs(m.Name) {
		heard = max(heard, s.At)
		m.Beacons = m.Beacons || s.Kind == corefence.Beacon
	}
	if heard >= 0 {
		m.Heard = max(now-heard, 1)
	}
	cfg, _ := methodsFor(snap, m.Name)
	if len(cfg) == 0 {
		return
	}
	for _, said := range f.Set(snap, SetKey{Node: m.Name}).Methods() {
		method := ha.FenceMethod{Name: said.Method, Blocklist: IsBlocklist(said.Method), Rehearsed: said.Grade != corefence.Worthless}
		if i := slices.IndexFunc(cfg, func(c pveconf.FenceMethod) bool { return c.Name() == said.Method }); i >= 0 {
			method.Order = cfg[i].Order
		}
		m.Fencing = append(m.Fencing, method)
	}
}

// IsBlocklist tells by a method's name what it does.
func IsBlocklist(method string) bool { return strings.HasPrefix(method, pveconf.FenceCeph+":") }

// Answer carries out the manager's actions that are about a method: AskFence and Shoot.
func (f *Fencer) Answer(ctx context.Context, a ha.Action) (ha.Event, error) {
	switch a := a.(type) {
	case ha.AskFence:
		return f.ask(ctx, a)
	case ha.Shoot:
		return f.shoot(ctx, a)
	}
	return nil, fmt.Errorf("unsupported fencing action %T", a)
}

// ask has one method asked whether the node has power.
func (f *Fencer) ask(ctx context.Context, a ha.AskFence) (ha.Event, error) {
	s := f.Set(f.Mirror.Snapshot(), SetKey{a.Node, a.Method, "ask"})
	proof, err := f.take(a.Node, a.Method, s.Ask(ctx, func() []corefence.Sign { return f.Signs(a.Node) }))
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
	return errors.Is(err, corefence.ErrNotOff) || errors.Is(err, corefence.ErrNotVerified) || errors.Is(err, corefence.ErrAlive)
}

// shoot has one method switch the node off, or its storage refuse it, if the manager's decision still holds.
func (f *Fencer) shoot(ctx context.Context, a ha.Shoot) (ha.Event, error) {
	begun := sys.BootTime()
	if IsBlocklist(a.Method) {
		done, ok := f.occupy(a.Node)
		if !ok {
			return nil, model.Errorf(model.ErrBusy, "storage access for %s is being restored", a.Node)
		}
		defer done()
	}
	s := f.Set(f.Mirror.Snapshot(), SetKey{a.Node, a.Method, "shoot"})
	signs := func() []corefence.Sign { return f.signsSince(a) }
	proof, err := f.take(a.Node, a.Method, s.Shoot(ctx, begun, signs, func(ctx context.Context) error {
		if err := f.holds(ctx, a); err != nil {
			return err
		}
		f.Log.Warn("ha: "+a.Why(), "node", a.Node, "method", a.Method)
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(f.freed, a.Node) // whatever comes of it, the storage may refuse it now
		return nil
	}))
	switch {
	case errors.Is(err, fence.ErrHeardOf):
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

// signsSince are the node's signs of life for a shot: a record that is another one by now, a renewal or a cut on other proof, is one.
func (f *Fencer) signsSince(a ha.Shoot) []corefence.Sign {
	out := f.Signs(a.Node)
	live, err := storecache.Get[model.Live](f.Mirror.Snapshot(), model.LivePrefix+a.Node)
	if err == nil && live.Revision > a.LiveRevision {
		out = append(out, corefence.Sign{Kind: corefence.Renewal, At: sys.BootTime()})
	}
	return out
}

// holdsLimit bounds the questions to the store whether a node may still be shot: what was read must not be old when the order goes out.
const holdsLimit = 2 * time.Second

// holds says why a shot must not be fired any more, by what the store says now: the node has renewed, or this one is not the manager or has no lease.
// A decision that waited, because this process stood still for example, would else shoot a node that is well.
func (f *Fencer) holds(ctx context.Context, a ha.Shoot) error {
	ctx, cancel := context.WithTimeout(ctx, holdsLimit)
	defer cancel()
	var live model.Live
	revision, err := readNow(ctx, f.Store, model.LivePrefix+a.Node, &live)
	if err == nil && revision != a.LiveRevision {
		err = model.Errorf(model.ErrBusy, "%s has responded or been fenced since fencing was requested", a.Node)
	}
	return cmp.Or(err, f.manages(ctx))
}

// manages says why this node must not act for the cluster now.
func (f *Fencer) manages(ctx context.Context) error {
	var manager model.Manager
	if _, err := readNow(ctx, f.Store, model.ManagerKey, &manager); err != nil {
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

// occupy keeps a node from being refused by its storage and served again at the same time, of which nobody would know the outcome.
func (f *Fencer) occupy(node string) (done func(), ok bool) {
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

// take returns the proof that a method brought, or says why it brought none, and logs what is new of it.
func (f *Fencer) take(node, method string, out fence.Outcome) (corefence.Proof, error) {
	proof := out.Proof
	if proof == nil && len(out.Partial) > 0 {
		proof = &out.Partial[0]
	}
	err := error(model.Errorf(model.ErrNotFound, "%s is no longer in ha/fence.cfg", method))
	if len(out.Said) > 0 {
		err = cmp.Or(out.Said[0].Err, errors.New("the method returned no result"))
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
	if last, ok := f.said[key]; !ok || last.Kind != ha.RefusalKind(reason) || proof == nil && now-last.Logged >= sayAgain {
		f.said[key] = saying{ha.RefusalKind(reason), now}
		level := slog.LevelInfo
		if proof == nil && !IsRefusal(err) {
			level = slog.LevelWarn
		}
		f.Log.Log(context.Background(), level, "ha: fencing method result", "node", node, "method", method, "result", reason)
	}
	if proof == nil {
		return corefence.Proof{}, err
	}
	return *proof, nil
}

// Methods says what is configured for a node and what it is worth.
func (f *Fencer) Methods(node string) ([]fence.Said, error) {
	snap := f.Mirror.Snapshot()
	if _, err := storecache.Decode(snap, state.FenceCfgKey, pveconf.ParseFence); err != nil {
		return nil, err
	}
	return f.Set(snap, SetKey{Node: node}).Methods(), nil
}

const (
	// rehearseEvery is the age at which a rehearsal is made again, rehearseAgain that of one that failed: whoever
	// repairs a BMC need not wait long.
	rehearseEvery = time.Hour
	rehearseAgain = time.Minute
	// rehearseLook is how often it is looked whether one is due.
	rehearseLook = 10 * time.Second
)

// releaseLook is how often is looked for nodes that are back: as long as their storage refuses them, the guests that another node's end brings there wait.
const releaseLook = time.Second

// Run rehearses what is due while this node is the manager, without switching anything.
func (f *Fencer) Run(ctx context.Context) { f.whileActive(ctx, rehearseLook, f.rehearseDue) }

// Readmit lets the storage serve nodes again that are back from their death, while this node is the manager.
func (f *Fencer) Readmit(ctx context.Context) { f.whileActive(ctx, releaseLook, f.release) }

func (f *Fencer) whileActive(ctx context.Context, pace time.Duration, do func(context.Context)) {
	for ctx.Err() == nil {
		began := time.Now()
		if f.active.Load() && f.Quorate() {
			do(ctx)
		}
		state.Rest(ctx, began, pace, f.Profile.Stretch(rehearseLook))
	}
}

func (f *Fencer) rehearseDue(ctx context.Context) {
	snap := f.Mirror.Snapshot()
	nodes, _ := storecache.List[model.Node](snap, model.NodePrefix)
	for name := range nodes {
		if name != f.Node && !f.Liveness.Online(name) {
			continue
		}
		due := f.due(snap, name, time.Now())
		if len(due) == 0 {
			continue
		}
		if _, err := f.rehearseMethods(ctx, name, nil, due); err != nil && ctx.Err() == nil {
			f.Log.Warn("cannot record fence device test", "node", name, "err", err)
		}
	}
}

// due lists the methods of a node that were not rehearsed as they are now, or not for long. What cannot be tried without switching
// is a person's to try.
func (f *Fencer) due(snap storecache.Snapshot, node string, now time.Time) []string {
	cfg, _ := methodsFor(snap, node)
	if len(cfg) == 0 {
		return nil
	}
	rehearsals, _ := TestResultsOf(snap, node)
	digests := f.Set(snap, SetKey{Node: node}).Digests()
	var out []string
	for _, m := range cfg {
		r, made := rehearsals[m.Name()]
		every := rehearseEvery
		if r.Failed != "" && !r.Refuted {
			every = rehearseAgain
		}
		if !made || r.Digest != digests[m.Name()] || now.Sub(time.Unix(r.At, 0)) > every {
			out = append(out, m.Name())
		}
	}
	return out
}

// Test tries the methods of a node and records how it went. With switching the node is really switched off, by one of them: it must be another
// one than this, be there, be kept free of guests by a maintenance or while HA is disarmed, and have none.
func (f *Fencer) Test(ctx context.Context, node string, switching bool) ([]corefence.Rehearsal, error) {
	snap := f.Mirror.Snapshot()
	switch {
	case node != f.Node && !f.Liveness.Online(node):
		return nil, model.Errorf(model.ErrUnavailable, "node %s is not online; a fence device test requires a running node", node)
	case switching && node == f.Node:
		return nil, model.Errorf(model.ErrInvalid, "%s cannot test powering itself off; run the test on another node", node)
	}
	names := rehearsalOrder(snap, node)
	if len(names) == 0 {
		return nil, model.Errorf(model.ErrNotFound, "ha/fence.cfg has no method for node %s", node)
	}
	if !switching {
		return f.rehearseMethods(ctx, node, nil, names)
	}
	vacant := func(ctx context.Context) error { return f.vacant(ctx, node) }
	if err := vacant(ctx); err != nil {
		return nil, err
	}
	return f.rehearseMethods(ctx, node, vacant, names)
}

// rehearsalOrder names the methods of a node. One by switching ends with the first that switched, so those that nobody saw switching come
// before those that failed in it, and these before those that passed: each has its turn if the rehearsal is repeated.
func rehearsalOrder(snap storecache.Snapshot, node string) []string {
	cfg, _ := methodsFor(snap, node)
	rehearsals, _ := TestResultsOf(snap, node)
	rank := func(m pveconf.FenceMethod) int {
		r := rehearsals[m.Name()]
		switch {
		case IsBlocklist(m.Name()):
			return 0 // it switches nothing
		case r.Refuted:
			return 2
		case r.Switched:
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

// vacantLimit bounds the questions to the store whether a node may be switched off.
const vacantLimit = 5 * time.Second

// vacant says why a node must not be switched off for a rehearsal, by what the store says now: it has guests, or HA may give it some.
func (f *Fencer) vacant(ctx context.Context, node string) error {
	ctx, cancel := context.WithTimeout(ctx, vacantLimit)
	defer cancel()
	var request ha.NodeRequest
	var mode ha.Mode
	_, err := readNow(ctx, f.Store, model.HARequestPrefix+node, &request)
	_, merr := readNow(ctx, f.Store, model.HAModeKey, &mode)
	guests, _, gerr := f.Store.List(ctx, model.ConfigPrefix+"nodes/"+node+"/", store.Linearizable)
	intents, _, ierr := f.Store.List(ctx, model.IntentPrefix, store.Linearizable)
	if err := errors.Join(err, merr, gerr, ierr); err != nil {
		return fmt.Errorf("check %s for guests: %w", node, err)
	}
	if now := time.Now().Unix(); !request.Maintenance && request.DisarmAt(now) == ha.Armed && mode.At(now) == ha.Armed {
		return model.Errorf(model.ErrBusy, "HA may start guests on %s during the test; run `sauh ha maintenance on %s` first", node, node)
	}
	for _, kv := range guests {
		if _, id, ok := model.ParseGuestConfigKey(kv.Key); ok && !state.IsStray(f.Mirror.Snapshot(), kv.Key) {
			return model.Errorf(model.ErrBusy, "guest %s is on %s; migrate all guests away first, for example with `sauh ha maintenance on %s`", id, node, node)
		}
	}
	for _, kv := range intents {
		var in model.Intent
		if err := json.Unmarshal(kv.Value, &in); err != nil || in.Source == node || in.Target == node {
			return model.Errorf(model.ErrBusy, "guest %s is being migrated; wait for the migration to finish", strings.TrimPrefix(kv.Key, model.IntentPrefix))
		}
	}
	return nil
}

// readNow reads a record linearizably into out and returns its revision, 0 if it is not there.
func readNow(ctx context.Context, st store.Store, key string, out any) (int64, error) {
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

// rehearseMethods tries these methods and records how it went; ready is fence.Rehearsing's Switch.
func (f *Fencer) rehearseMethods(ctx context.Context, node string, ready func(context.Context) error, names []string) ([]corefence.Rehearsal, error) {
	s := f.Set(f.Mirror.Snapshot(), SetKey{Node: node, Purpose: "rehearse"})
	results := s.Rehearse(ctx, fence.Rehearsing{
		At: time.Now().Unix(), Signs: func() []corefence.Sign { return f.Signs(node) }, Switch: ready, Names: names,
	})
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if failed := func(r corefence.Rehearsal) bool { return r.Failed != "" }; ready == nil && slices.ContainsFunc(results, failed) && f.silent(node) {
		return nil, model.Errorf(model.ErrUnavailable, "node %s became unresponsive during the test, so the result is inconclusive", node)
	}
	for _, r := range results {
		if r.Failed != "" {
			f.Log.Warn("fence device test failed, the method is disabled until a test passes", "node", node, "method", r.Method, "why", r.Failed)
		}
	}
	var out []corefence.Rehearsal
	err := state.EditFile(ctx, f.Store, "record the fence device test of "+node, model.HARehearsals+node, func(old []byte) ([]byte, error) {
		var before []corefence.Rehearsal
		if len(old) > 0 && json.Unmarshal(old, &before) != nil {
			before = nil
		}
		out = mergeRehearsals(before, results)
		return state.MustJSON(out), nil
	})
	return out, err
}

// silent says that another node may be dying: nothing was heard of it for longer than it is ever quiet while it is well.
func (f *Fencer) silent(node string) bool {
	const usual = 2 * time.Second
	now := sys.BootTime()
	return node != f.Node && !slices.ContainsFunc(f.Signs(node), func(s corefence.Sign) bool { return now-s.At <= usual })
}

// mergeRehearsals takes results in. What one by switching has found out stays known after one that only asked: a BMC that was caught lying is
// not believed again because it answers, but when it was seen to switch.
func mergeRehearsals(before, results []corefence.Rehearsal) []corefence.Rehearsal {
	out := slices.Clone(before)
	for _, r := range results {
		i := slices.IndexFunc(out, func(o corefence.Rehearsal) bool { return o.Method == r.Method })
		if i < 0 {
			out = append(out, r)
			continue
		}
		if old := out[i]; old.Digest == r.Digest && !r.Switched && !r.Refuted {
			switch {
			case old.Refuted:
				r.Refuted, r.Failed = true, old.Failed
			case old.Switched:
				r.Switched, r.Early, r.Took = true, old.Early, old.Took
			}
		}
		out[i] = r
	}
	return out
}

// release lets the storage serve nodes again that killed their guests and registered anew.
func (f *Fencer) release(ctx context.Context) {
	snap := f.Mirror.Snapshot()
	lives, _ := storecache.List[model.Live](snap, model.LivePrefix)
	for node, l := range lives {
		cfg, _ := methodsFor(snap, node)
		blocklist := slices.ContainsFunc(cfg, func(m pveconf.FenceMethod) bool { return IsBlocklist(m.Name()) })
		f.mu.Lock()
		done := f.freed[node]
		f.mu.Unlock()
		if !blocklist || l.Value.Fenced || l.Value.Left || !f.Liveness.Online(node) && node != f.Node || done > l.Value.Epoch {
			continue
		}
		f.serve(ctx, snap, node, l.Value.Epoch)
	}
}

// serveLimit bounds one release: monitors that do not answer must not keep other nodes waiting, nor this one from being shot if it dies now.
const serveLimit = 6 * time.Second

// isBack says why the storage must not serve a node again now: it was fenced or shut out anew, or this node is not the manager any more.
func (f *Fencer) isBack(ctx context.Context, node string, epoch uint64) error {
	var live model.Live
	revision, err := readNow(ctx, f.Store, model.LivePrefix+node, &live)
	switch {
	case err != nil:
		return err
	case revision == 0 || live.Fenced || live.Left || live.Epoch != epoch || node != f.Node && !f.Liveness.Online(node):
		return model.Errorf(model.ErrBusy, "%s is no longer online with epoch %d", node, epoch)
	}
	return f.manages(ctx)
}

// noteServed tells a node that its storage had refused it, right before that ends: see cutOff.
func (f *Fencer) noteServed(ctx context.Context, node string) error {
	return state.EditRecord(ctx, f.Store, "record that "+node+" has storage access again", model.HAServedPrefix+node, func([]byte) ([]byte, error) {
		return state.MustJSON(time.Now().UnixNano()), nil
	})
}

// serve has the storage serve a node of this epoch again, if nobody is shooting it.
func (f *Fencer) serve(ctx context.Context, snap storecache.Snapshot, node string, epoch uint64) {
	done, ok := f.occupy(node)
	if !ok {
		return
	}
	defer done()
	ctx, cancel := context.WithTimeout(ctx, f.Profile.Stretch(serveLimit))
	defer cancel()
	alive := func(ctx context.Context) error {
		if err := f.noteServed(ctx, node); err != nil {
			return err
		}
		return f.isBack(ctx, node, epoch) // last: nothing comes between this look and what it allows
	}
	err := f.Set(snap, SetKey{Node: node, Purpose: "release"}).Release(ctx, corefence.Dead{Node: node, Epoch: epoch}, alive)
	f.mu.Lock()
	defer f.mu.Unlock()
	if err == nil {
		f.freed[node] = epoch + 1
		return
	}
	key, now := node+" is back", sys.BootTime()
	if last, ok := f.said[key]; !ok || now-last.Logged >= sayAgain {
		f.said[key] = saying{Logged: now}
		f.Log.Warn("cannot restore storage access for a returned node, retrying", "node", node, "err", err)
	}
}

// DisksToFence are a guest's disks as fencing by their storage knows them.
func DisksToFence(conf *pveconf.Guest, all []pveconf.Storage) []corefence.Disk {
	var out []corefence.Disk
	for _, d := range conf.Disks() {
		name, image, _ := strings.Cut(d.Volume, ":")
		disk := corefence.Disk{Storage: name, Writable: !d.ReadOnly && !d.CDROM}
		if i := slices.IndexFunc(all, func(s pveconf.Storage) bool { return s.ID == name && s.Type == storages.TypeRBD }); i >= 0 {
			disk.Image = rbdImage(all[i].Section, image)
		}
		out = append(out, disk)
	}
	return out
}

// rbdImage is the name by which the program rbd knows an image: pool/name, or pool/namespace/name.
func rbdImage(s pveconf.Section, image string) string {
	parts := []string{"rbd", storage.BaseName(image)} // a clone's name may have its base's before it; and the pool where the line names none, as in Proxmox VE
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
