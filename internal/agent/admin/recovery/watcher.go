package recovery

import (
	"context"
	"crypto/x509"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/generation"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/wait"
)

// WatcherDeps are the dependencies of [Watcher].
type WatcherDeps struct {
	Node      string
	Cluster   model.Cluster
	Paths     nodeconfig.Paths
	Log       *slog.Logger
	Store     store.Store
	Cache     *storecache.Cache
	Storages  *storages.Service
	Processes *guest.Table
	Lease     guest.Lease
	Profile   lease.Params
	Quorate   func() bool
	Online    func(node string) bool
	// IsMember refuses a certificate that is not that of a current member.
	IsMember func(*x509.Certificate) error
}

// Watcher claims the shared storages for the node's generation, and detects a later generation, which supersedes it. A
// generation is the cluster with one particular etcd store; each recovery or restore starts a new one.
//
// A generation claims a storage by writing a marker to it. It then waits for earlier generations to notice the marker
// and stop their guests, and rewrites the marker as "settled". Only then may its guests start on the storage.
type Watcher struct {
	WatcherDeps

	timing        generation.Timing
	superseded    chan struct{}
	successor     atomic.Pointer[generation.Generation]
	pollInFlight  sync.Map // the storages with a poll in progress
	writtenFences sync.Map // the fence markers (like SBD's poison pills) that this agent has written

	mu sync.Mutex
	// by storage: since when the generation's unsettled marker was in every read
	claimSeenSince     map[string]time.Time
	settled            map[string]bool
	inOtherGenerations []model.Node // the records of the nodes that ran in another generation at the last poll
}

// NewWatcher returns a new [Watcher]. It starts nothing.
func NewWatcher(d WatcherDeps) *Watcher {
	return &Watcher{
		WatcherDeps: d, timing: generation.TimingOf(d.Profile), superseded: make(chan struct{}),
		claimSeenSince: map[string]time.Time{}, settled: map[string]bool{},
	}
}

func generationIn(snap storecache.Snapshot) (generation.Generation, error) {
	rec, err := storecache.Get[generation.Generation](snap, generation.Key)
	return rec.Value, err
}

// Superseded is closed once the node knows of a later generation, which Successor then returns.
func (w *Watcher) Superseded() <-chan struct{} { return w.superseded }

// Successor returns the later generation, or nil.
func (w *Watcher) Successor() *generation.Generation { return w.successor.Load() }

func (w *Watcher) markSuperseded(to generation.Generation, source string) {
	if w.successor.CompareAndSwap(nil, &to) {
		w.Log.Warn("the cluster was recovered without this node", "on", to.Node, "source", source)
		close(w.superseded)
	}
}

// ServeStatus responds to another node's [StatusQuery]. It needs no quorum.
func (w *Watcher) ServeStatus(_ context.Context, _ string, q StatusQuery) (*Status, error) {
	if q.Cluster != w.Cluster.UUID {
		return nil, model.Invalidf("cluster", "this node is in another cluster")
	}
	snap := w.Cache.Snapshot()
	own, err := generationIn(snap)
	s := statusOf(snap)
	s.Generation, s.Quorate, s.Superseded = own, w.Quorate(), w.Successor() != nil
	return &s, err
}

// configRevision returns the revision of the last write to a configuration file.
func configRevision(snap storecache.Snapshot) (revision int64) {
	for kv := range snap.All(model.ConfigPrefix) {
		revision = max(revision, kv.ModRevision)
	}
	return revision
}

// Run polls the other nodes and the storages until ctx is done.
func (w *Watcher) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for first := true; ctx.Err() == nil; first = false {
		// A node that renews its lease in this store cannot be in another generation, so only the others are queried.
		// The first round queries all nodes, because they all count as online at startup.
		absent := slices.DeleteFunc(state.Roster{Cache: w.Cache}.Nodes(), func(n model.Node) bool {
			return n.Name == w.Node || !first && w.Online(n.Name)
		})
		wg.Go(func() { w.pollNodes(ctx, absent) })
		if b, err := w.markers(); err == nil { // otherwise no guest starts, and the reason is logged
			for _, name := range w.toPoll(b, first || len(absent) > 0) {
				wg.Go(func() { w.pollStorage(ctx, b, name) })
			}
		}
		wait.Sleep(ctx, w.timing.Poll)
	}
}

func (w *Watcher) markers() (sharedMarkers, error) {
	set, err := w.Storages.In(w.Cache.Snapshot())
	return sharedMarkers{w.Cluster.UUID, set}, err
}

// toPoll lists the storages that this node's guests write to or that are still to be claimed. If all is set, it lists
// all shared storages.
func (w *Watcher) toPoll(b sharedMarkers, all bool) []string {
	own, _ := generationIn(w.Cache.Snapshot()) // advanceClaim reports the error
	w.mu.Lock()
	names := slices.DeleteFunc(b.storageNames(), func(name string) bool {
		return !all && (own.Number == 0 || w.settled[name])
	})
	w.mu.Unlock()
	for id := range w.Processes.List() {
		names = append(names, b.storagesWrittenBy(w.disksOf(id))...)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// disksOf returns the disks that a guest on this node has open or configured.
func (w *Watcher) disksOf(id model.VMID) (disks []pveconf.Disk) {
	if g, ok := state.GuestOn(w.Cache.Snapshot(), w.Node, id); ok {
		disks = slices.Clone(g.Config.Disks())
	}
	if p := w.Processes.Get(id); p != nil {
		info := p.Info()
		for _, d := range info.Disks {
			disks = append(disks, pveconf.Disk{Key: d.Key, Volume: d.Volume, ReadOnly: d.ReadOnly})
		}
		if info.MovingTo != nil {
			disks = append(disks, *info.MovingTo)
		}
	}
	return disks
}

func (w *Watcher) pollStorage(ctx context.Context, b sharedMarkers, name string) {
	if _, busy := w.pollInFlight.LoadOrStore(name, true); busy {
		return
	}
	defer w.pollInFlight.Delete(name)
	if _, err := w.advanceClaim(ctx, b, name); err != nil && ctx.Err() == nil {
		// the storage's health probe reports the failure to the user
		w.Log.Debug("cannot check the generation markers", "storage", name, "err", err)
	}
}

func (w *Watcher) querier() (Querier, error) {
	ca, err := storecache.Decode(w.Cache.Snapshot(), state.CACertKey, certs.ParseCert)
	if err == nil && ca.Revision == 0 {
		err = store.ErrNotFound
	}
	return Querier{Cluster: w.Cluster.UUID, CA: ca.Value, Slowdown: w.Profile.Slowdown}, err
}

func (w *Watcher) pollNodes(ctx context.Context, nodes []model.Node) {
	querier, err := w.querier()
	own, ownErr := generationIn(w.Cache.Snapshot())
	if err != nil || ownErr != nil {
		return
	}
	var inOtherGenerations []model.Node
	for i, c := range querier.queryAll(ctx, nodes) {
		isLaterGeneration := c.Status != nil && c.Status.Generation.After(own)
		switch {
		// A restored node has a new key, so its certificate is not a member's. But removed nodes know the CA's key too,
		// so a signature by the CA is trusted only if this node has no quorum.
		case isLaterGeneration && (w.IsMember(c.Cert) == nil || !w.Quorate()):
			w.markSuperseded(c.Status.Generation, "node "+nodes[i].Name)
		case c.Status != nil && (c.Status.Superseded || !isLaterGeneration && !own.After(c.Status.Generation)):
			// The node is leaving the earlier generation, or has just joined this one.
		case isLaterGeneration, c.Cert != nil && nodes[i].Lost:
			inOtherGenerations = append(inOtherGenerations, nodes[i])
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.inOtherGenerations = inOtherGenerations
}

// NodesInOtherGenerations lists the nodes that ran as members of another generation at the last poll, and have not
// joined since.
func (w *Watcher) NodesInOtherGenerations() (names []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, n := range w.inOtherGenerations {
		if now, err := (state.Roster{Cache: w.Cache}).Node(n.Name); err != nil || now.Lost || !n.Lost {
			names = append(names, n.Name)
		}
	}
	return names
}

// YieldTo reports whether one of the endpoints, which an administrator has supplied in a join key, belongs to a later
// generation of this cluster. If so, it marks this node as superseded.
func (w *Watcher) YieldTo(ctx context.Context, endpoints []string) bool {
	querier, err := w.querier()
	own, ownErr := generationIn(w.Cache.Snapshot())
	if err != nil || ownErr != nil {
		return false
	}
	_, _ = forEachParallel(endpoints, func(endpoint string) (struct{}, error) {
		if c := querier.Query(ctx, []string{endpoint}); c.Status != nil && c.Status.Generation.After(own) {
			w.markSuperseded(c.Status.Generation, "join key")
		}
		return struct{}{}, nil
	})
	return w.Successor() != nil
}

// advanceClaim reads a storage's generation markers and takes the next step: it writes this generation's marker
// (Claim), waits for earlier generations to notice it (Wait), rewrites it as settled (Settle), or gives way to a later
// generation (Yield). It returns how long to wait before the next step, or 0 if guests may start on the storage.
func (w *Watcher) advanceClaim(ctx context.Context, b sharedMarkers, name string) (delay time.Duration, err error) {
	own, err := generationIn(w.Cache.Snapshot())
	if err != nil {
		return 0, err
	}
	w.mu.Lock()
	since, seen := w.claimSeenSince[name]
	w.mu.Unlock()
	var seenFor time.Duration
	if seen {
		seenFor = time.Since(since)
	}
	markers, err := b.claims(ctx, name)
	step, newest := w.timing.Judge(own, markers, seenFor)
	if err == nil && (step == generation.Claim || step == generation.Settle) {
		err = b.claim(ctx, name, generation.Marker{Generation: own, Settled: step == generation.Settle})
	}
	w.recordStep(name, step, err)
	switch {
	case err != nil:
		return 0, err
	case step == generation.Yield:
		w.markSuperseded(newest, "storage "+name)
		return 0, w.errIfSuperseded()
	case step == generation.Claim:
		return w.timing.Settle, nil
	case step == generation.Wait:
		return w.timing.Settle - seenFor, nil
	case step == generation.Settle:
		w.dropStaleFence(ctx, b, name)
	}
	return 0, nil
}

// recordStep records the outcome of a step. After an error the wait restarts: a storage that was unavailable to this
// node may have been unavailable to the earlier generation, too.
func (w *Watcher) recordStep(name string, step generation.Step, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	_, seen := w.claimSeenSince[name]
	switch {
	case err != nil, step == generation.Use:
		delete(w.claimSeenSince, name)
	case step == generation.Claim, step == generation.Wait && !seen:
		w.claimSeenSince[name] = time.Now()
	}
	w.settled[name] = err == nil && (step == generation.Use || step == generation.Settle)
}

// dropStaleFence resets a fence marker for this node that an earlier generation left on a storage which was unavailable
// during the recovery. The marker's epoch (the node's fencing counter) is higher than the current one, so the guard
// (the node's self-fencing daemon) would conclude that the node was fenced, the next time it freezes the node's guests.
func (w *Watcher) dropStaleFence(ctx context.Context, b sharedMarkers, name string) {
	markerEpoch, err := b.fenceEpoch(ctx, name, w.Node)
	if epoch, valid := w.Lease.Valid(); err == nil && valid && markerEpoch > epoch {
		err = b.fence(ctx, name, w.Node, epoch)
	}
	if err != nil {
		w.Log.Warn("cannot check this node's fence marker", "storage", name, "err", err)
	}
}

func (w *Watcher) errIfSuperseded() error {
	by := w.Successor()
	if by == nil {
		return nil
	}
	return guest.NotReady(model.Errorf(model.ErrUnavailable,
		"cluster %s was recovered on node %s without node %s; run `sauh cluster key` there, and `sauh cluster join` "+
			"on %[3]s",
		w.Cluster.Name, by.Node, w.Node))
}

// fenceTimeout bounds the writing of fence markers for one guest start. File-based storages have the same limit.
const fenceTimeout = 2 * time.Second

// Admit blocks until a guest may write to its shared storages. fenced lists the fenced nodes that may have run the
// guest before. The caller has written their fence markers to the file-based storages.
func (w *Watcher) Admit(
	ctx context.Context, conf *pveconf.Guest, set storages.Set, fenced []ha.FenceMarker, logf guest.Logf,
) error {
	b := sharedMarkers{w.Cluster.UUID, set}
	names := b.storagesWrittenBy(conf.Disks())
	_, failed := forEachParallel(names, func(name string) (struct{}, error) {
		w.writeFences(ctx, b, name, fenced)
		return struct{}{}, w.await(ctx, b, name, logf)
	})
	for _, name := range names {
		if err := failed[name]; err != nil {
			return err
		}
	}
	return w.errIfSuperseded()
}

// writeFences writes fence markers to a storage that is not file-based. No guard reads them there, but a later cluster
// recovery does.
func (w *Watcher) writeFences(ctx context.Context, b sharedMarkers, name string, fenced []ha.FenceMarker) {
	if b.isFileBased(name) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, w.Profile.Stretch(fenceTimeout))
	defer cancel()
	for _, p := range fenced {
		key := fmt.Sprintf("%s/%s/%d", name, p.Node, p.Epoch)
		if _, done := w.writtenFences.Load(key); done {
			continue
		}
		if err := b.fence(ctx, name, p.Node, p.Epoch); err != nil {
			w.Log.Warn("cannot write fence marker for a fenced node", "node", p.Node, "storage", name, "err", err)
			return
		}
		w.writtenFences.Store(key, true)
	}
}

// await returns when guests may start on a storage.
func (w *Watcher) await(ctx context.Context, b sharedMarkers, name string, logf guest.Logf) error {
	for logged := false; ; logged = true {
		delay, err := w.advanceClaim(ctx, b, name)
		if err != nil || delay == 0 {
			return err
		}
		if !logged {
			logf("waiting %s for nodes from before the recovery to release storage %s", delay.Round(time.Second), name)
		}
		if !wait.Sleep(ctx, delay) {
			return guest.NotReady(model.Errorf(model.ErrUnavailable,
				"storage %s is still reserved for nodes from before the recovery; retry in a minute", name))
		}
	}
}

// AwaitStorages returns when guests may start on all shared storages that respond.
func (w *Watcher) AwaitStorages(ctx context.Context, logf guest.Logf) error {
	b, err := w.markers()
	if err != nil {
		return err
	}
	_, _ = forEachParallel(b.storageNames(), func(name string) (struct{}, error) { // Run keeps trying the others
		return struct{}{}, w.await(ctx, b, name, logf)
	})
	return w.errIfSuperseded()
}
