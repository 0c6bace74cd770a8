package replication

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/agent/transfer/syncrep"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
)

// The requests of a guest's node to the node with its replicas.
const (
	replicaLineages = "replica/lineages"
	replicaPrune    = "replica/tidy"
	replicaReceive  = "replica/take"
	replicaDigests  = "replica/digests"
	replicaPrepare  = "replica/prepare"
)

type replicaRequest struct {
	VMID    model.VMID         `json:"vmid"`
	Volumes []string           `json:"volumes,omitempty"`
	Keep    snapsync.Retention `json:"keep"`
}

type digestsRequest struct {
	VMID   model.VMID      `json:"vmid"`
	Volume string          `json:"volume"`
	Base   string          `json:"base,omitempty"`
	Ranges []storage.Range `json:"ranges"`
}

// ReplicasDeps are the dependencies of [Replicas].
type ReplicasDeps struct {
	Node   string
	Cache  *storecache.Cache
	Files  state.Guests
	Keeper snapsync.Receiver
	// Synchronous has the replicas of jobs that were synchronous before.
	Synchronous *syncrep.Service
	Ctx         context.Context //nolint:containedctx // for work that outlasts its request
}

// Replicas serves the nodes that replicate their guests' disks to this one.
type Replicas struct {
	ReplicasDeps

	mu   sync.Mutex
	held map[model.VMID]holder // the current user of each guest's replicas; guarded by mu
}

// NewReplicas returns a new [Replicas]. It starts nothing.
func NewReplicas(d ReplicasDeps) *Replicas {
	return &Replicas{ReplicasDeps: d, held: map[model.VMID]holder{}}
}

// holder is an operation that is changing a guest's replicas. interrupt ends its incoming stream, and is nil if it has
// none.
type holder struct {
	done      chan struct{}
	interrupt func()
}

// Claim waits for exclusive access to a guest's replicas. A failed node may have left a stream that has not ended yet.
func (r *Replicas) Claim(ctx context.Context, id model.VMID) (free func(), err error) {
	return r.hold(ctx, id, false, nil)
}

// Seize is like Claim, but interrupts an incoming stream at once. It is for a caller that knows the stream to be
// obsolete. A node that has lost power would never close it.
func (r *Replicas) Seize(ctx context.Context, id model.VMID) (free func(), err error) {
	return r.hold(ctx, id, true, nil)
}

func (r *Replicas) hold(ctx context.Context, id model.VMID, seize bool, end func()) (free func(), err error) {
	for {
		r.mu.Lock()
		other, held := r.held[id]
		if !held {
			mine := make(chan struct{})
			r.held[id] = holder{mine, end}
			r.mu.Unlock()
			return func() {
				r.mu.Lock()
				delete(r.held, id)
				r.mu.Unlock()
				close(mine)
			}, nil
		}
		if seize && other.interrupt != nil {
			other.interrupt() // called under mu, which guarantees that the holder's request is still running
		}
		r.mu.Unlock()
		select {
		case <-other.done:
		case <-ctx.Done():
			return nil, model.Errorf(model.ErrBusy, "replicas of guest %s are still being updated; retry later", id)
		}
	}
}

// CheckPeerOwns refuses a peer that does not own the guest. It may not know yet that the guest has changed nodes.
func (r *Replicas) CheckPeerOwns(peer string, id model.VMID) error {
	if f, err := r.Files.Owner(id); err == nil && f.Node == peer {
		return state.FailoverPending(r.Cache.Snapshot(), id, r.Node)
	}
	return model.Errorf(model.ErrConflict, "guest %s is no longer on node %s", id, peer)
}

// lineages returns the snapshot histories of a guest's replicas. It is the first request of a sync cycle, and a node
// runs one cycle at a time for a guest, so any stream of an earlier cycle is obsolete. Replicas from a time when the
// job was synchronous are taken over first (HandOver).
func (r *Replicas) lineages(ctx context.Context, peer string, q replicaRequest) (map[string]storage.Lineage, error) {
	if err := r.CheckPeerOwns(peer, q.VMID); err != nil {
		return nil, err
	}
	// so that the caller gets the reason before it times out
	waitCtx, cancel := context.WithTimeout(ctx, ReplicaTimeout/2)
	defer cancel()
	free, err := r.Seize(waitCtx, q.VMID)
	if err != nil {
		return nil, err
	}
	defer free()
	if err := r.Synchronous.HandOver(ctx, q.VMID); err != nil {
		return nil, err
	}
	return r.Keeper.LineagesWithPartials(ctx, q.Volumes)
}

// prepare is called before a job changes its mode. It returns when no scheduled sync changes the replicas any more, and
// when they no longer depend on the job's record.
func (r *Replicas) prepare(ctx context.Context, peer string, q replicaRequest) (struct{}, error) {
	if err := r.CheckPeerOwns(peer, q.VMID); err != nil {
		return struct{}{}, err
	}
	free, err := r.Seize(ctx, q.VMID)
	if err != nil {
		return struct{}{}, err
	}
	defer free()
	return struct{}{}, r.Synchronous.ClaimFormer(ctx, q.VMID, peer)
}

// prune deletes obsolete replicas and snapshots. For an image on a directory storage, that applies its log of received
// changes, which can take long. It continues even if the caller stops waiting, because it would otherwise start over
// each time.
func (r *Replicas) prune(ctx context.Context, peer string, q replicaRequest) (struct{}, error) {
	if err := r.CheckPeerOwns(peer, q.VMID); err != nil {
		return struct{}{}, err
	}
	free, err := r.Claim(ctx, q.VMID)
	if err != nil {
		return struct{}{}, err
	}
	defer free()
	stallCtx, cancel := storage.WithStallTimeout(r.Ctx, storage.StallTimeout)
	defer cancel()
	return struct{}{}, r.Keeper.Prune(stallCtx, q.VMID, q.Keep)
}

// digests returns checksums of parts of a replica. It only reads, so it may run while a stream is being received.
func (r *Replicas) digests(ctx context.Context, peer string, q digestsRequest) ([]byte, error) {
	if err := r.CheckPeerOwns(peer, q.VMID); err != nil {
		return nil, err
	}
	return r.Keeper.Digests(ctx, q.Volume, q.Base, q.Ranges)
}

// serveReceive serves replicaTarget.Receive.
func (r *Replicas) serveReceive(w http.ResponseWriter, req *http.Request) {
	var out peer.Response[struct{}]
	if err := r.receive(w, req, certs.PeerName(req.TLS)); err != nil {
		out.Kind, out.Error = model.KindOf(err), err.Error()
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(out) // the caller notices a truncated response
}

func (r *Replicas) receive(w http.ResponseWriter, req *http.Request, peer string) error {
	q := req.URL.Query()
	id, err := model.ParseVMID(q.Get("vmid"))
	if err != nil {
		return err
	}
	if err := r.CheckPeerOwns(peer, id); err != nil {
		return err
	}
	free, err := r.hold(req.Context(), id, false, func() {
		_ = http.NewResponseController(w).SetReadDeadline(time.Now())
	})
	if err != nil {
		return err
	}
	defer free()
	t := snapsync.Transfer{Whole: q.Get("whole") == "1", Base: q.Get("base"), Obsolete: q["obsolete"]}
	return r.Keeper.Receive(req.Context(), q.Get("volume"), t, req.Body)
}

// replicaTarget implements snapsync.Remote with requests to another node's [Replicas].
type replicaTarget struct {
	Peers *peer.Client
	Node  string
	Bytes int64 // sent so far
	// Await is set if the caller must wait until the target has applied the received changes to the replica, however
	// long that takes.
	Await bool
}

// ReplicaTimeout limits a short request to a target, and the time for which a stream to it may stall.
const ReplicaTimeout = 2 * time.Minute

// Lineages implements snapsync.Remote.
func (t *replicaTarget) Lineages(
	ctx context.Context, id model.VMID, volumes []string,
) (all map[string]storage.Lineage, err error) {
	err = t.call(ctx, func(ctx context.Context) error {
		q := replicaRequest{VMID: id, Volumes: volumes}
		all, err = t.Peers.Call[map[string]storage.Lineage](ctx, t.Node, replicaLineages, q)
		return err
	})
	return all, err
}

// Prune implements snapsync.Remote.
func (t *replicaTarget) Prune(ctx context.Context, id model.VMID, keep snapsync.Retention) error {
	return t.call(ctx, func(ctx context.Context) error {
		_, err := t.Peers.Call[struct{}](ctx, t.Node, replicaPrune, replicaRequest{VMID: id, Keep: keep})
		if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
			return model.Errorf(model.ErrBusy, "node %s did not finish within %s and continues in the background",
				t.Node, ReplicaTimeout)
		}
		return err
	})
}

// call makes a request. With Await, it repeats a request that timed out while the target was applying changes. The
// target aborts that work if it stalls.
func (t *replicaTarget) call(ctx context.Context, request func(context.Context) error) error {
	for {
		began := time.Now()
		one, cancel := context.WithTimeout(ctx, ReplicaTimeout)
		err := request(one)
		cancel()
		if !t.Await || !errors.Is(err, model.ErrBusy) || time.Since(began) < ReplicaTimeout/2 || ctx.Err() != nil {
			return err
		}
		storage.ResetStallTimeout(ctx)
	}
}

// Receive implements snapsync.Remote.
func (t *replicaTarget) Receive(
	ctx context.Context, id model.VMID, volume string, x snapsync.Transfer, send func(io.Writer) error,
) error {
	q := url.Values{"vmid": {id.String()}, "volume": {volume}, "base": {x.Base}, "obsolete": x.Obsolete}
	if x.Whole {
		q.Set("whole", "1")
	}
	responseCtx, stop := context.WithCancel(ctx)
	var waiting sync.WaitGroup
	defer waiting.Wait()
	defer stop()
	_, err := t.Peers.Stream[struct{}](ctx, t.Node, replicaReceive, q, "the replication stream", ReplicaTimeout,
		func(w io.Writer) error {
			err := send(&countingWriter{ctx, w, &t.Bytes})
			// the target reports no progress while it flushes its cache, so reset the stall timeout; Stream has its own
			waiting.Go(func() {
				for responseCtx.Err() == nil {
					storage.ResetStallTimeout(ctx)
					wait.Sleep(responseCtx, Interval)
				}
			})
			return err
		})
	return err
}

// digests returns the function for snapsync.Cycle.Digests.
func (t *replicaTarget) digests(id model.VMID) func(context.Context, string, string, []storage.Range) ([]byte, error) {
	return func(ctx context.Context, volume, base string, ranges []storage.Range) ([]byte, error) {
		return t.Peers.Call[[]byte](ctx, t.Node, replicaDigests, digestsRequest{id, volume, base, ranges})
	}
}

type countingWriter struct {
	ctx   context.Context //nolint:containedctx // of the cycle that sends
	to    io.Writer
	wrote *int64
}

func (w *countingWriter) Write(b []byte) (int, error) {
	n, err := w.to.Write(b)
	*w.wrote += int64(n)
	storage.ResetStallTimeout(w.ctx)
	return n, err
}

// Register serves the requests of replication sources.
func (r *Replicas) Register(p *peer.Client) {
	p.Handle("peer/"+replicaLineages, r.lineages)
	p.Handle("peer/"+replicaPrune, r.prune)
	p.Handle("peer/"+replicaDigests, r.digests)
	p.Handle("peer/"+replicaPrepare, r.prepare)
	p.HandleStream(replicaReceive, r.serveReceive)
}
