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
	"sauh.dev/sauh/internal/storage"
)

// What a guest's node asks of the node that keeps replicas.
const (
	replicaLineages = "replica/lineages"
	replicaTidy     = "replica/tidy"
	replicaTake     = "replica/take"
	replicaDigests  = "replica/digests"
	replicaPrepare  = "replica/prepare"
)

type replicaRequest struct {
	VMID    model.VMID    `json:"vmid"`
	Volumes []string      `json:"volumes,omitempty"`
	Keep    snapsync.Keep `json:"keep"`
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
	Mirror *storecache.Mirror
	Files  state.Guests
	Keeper snapsync.Keeper
	// Synchronous has the replicas of jobs that were synchronous before.
	Synchronous *syncrep.Service
	Ctx         context.Context //nolint:containedctx // its life, which what a copy is brought up to date with outlasts its request by
}

// Replicas answers the nodes whose guests' disks are copied here.
type Replicas struct {
	ReplicasDeps

	mu   sync.Mutex
	held map[model.VMID]holder // who changes a guest's replicas; guarded by mu
}

// NewReplicas returns a new [Replicas]. It starts nothing.
func NewReplicas(d ReplicasDeps) *Replicas {
	return &Replicas{ReplicasDeps: d, held: map[model.VMID]holder{}}
}

// holder has a guest's replicas in hand. end breaks off what comes from another node, nil for what does not wait for one.
type holder struct {
	done chan struct{}
	end  func()
}

// Claim waits until nobody else changes a guest's replicas: a node that died may have left a stream that is still being ended.
func (r *Replicas) Claim(ctx context.Context, id model.VMID) (free func(), err error) {
	return r.hold(ctx, id, false, nil)
}

// Seize is claim for who knows that nothing may come any more: what another node still sends ends at once. From a node without power nothing would ever come, not even an end.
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
		if seize && other.end != nil {
			other.end() // under mu: the request that it ends is not over yet
		}
		r.mu.Unlock()
		select {
		case <-other.done:
		case <-ctx.Done():
			return nil, model.Errorf(model.ErrBusy, "replicas of guest %s are still being updated; retry later", id)
		}
	}
}

// MayChange refuses a node that does not have the guest: it may not know yet that the guest has moved.
func (r *Replicas) MayChange(peer string, id model.VMID) error {
	if f, err := r.Files.Owner(id); err == nil && f.Node == peer {
		return state.FailoverPending(r.Mirror.Snapshot(), id, r.Node)
	}
	return model.Errorf(model.ErrConflict, "guest %s is no longer on node %s", id, peer)
}

// lineages begins a cycle. A node has one at a time for a guest, so what it still sends of an earlier one has broken off.
func (r *Replicas) lineages(ctx context.Context, peer string, q replicaRequest) (map[string]storage.Lineage, error) {
	if err := r.MayChange(peer, q.VMID); err != nil {
		return nil, err
	}
	soon, cancel := context.WithTimeout(ctx, ReplicaTimeout/2) // so that the caller hears why
	defer cancel()
	free, err := r.Seize(soon, q.VMID)
	if err != nil {
		return nil, err
	}
	defer free()
	if err := r.Synchronous.HandOver(ctx, q.VMID); err != nil {
		return nil, err
	}
	return r.Keeper.Begun(ctx, q.Volumes)
}

// prepare comes before a job changes its mode. It returns when no scheduled sync changes the replicas any more, and
// when they no longer depend on the job's record.
func (r *Replicas) prepare(ctx context.Context, peer string, q replicaRequest) (struct{}, error) {
	if err := r.MayChange(peer, q.VMID); err != nil {
		return struct{}{}, err
	}
	free, err := r.Seize(ctx, q.VMID)
	if err != nil {
		return struct{}{}, err
	}
	defer free()
	return struct{}{}, r.Synchronous.ClaimFormer(ctx, q.VMID, peer)
}

// tidy goes on when nobody waits for it any more: what has come for an image in a directory is written into it here, which takes long if it is much and would begin anew each time.
func (r *Replicas) tidy(ctx context.Context, peer string, q replicaRequest) (struct{}, error) {
	if err := r.MayChange(peer, q.VMID); err != nil {
		return struct{}{}, err
	}
	free, err := r.Claim(ctx, q.VMID)
	if err != nil {
		return struct{}{}, err
	}
	defer free()
	working, cancel := storage.WhileAdvancing(r.Ctx, storage.StallTimeout)
	defer cancel()
	return struct{}{}, r.Keeper.Tidy(working, q.VMID, q.Keep)
}

// digests only reads, so it runs while a segment arrives.
func (r *Replicas) digests(ctx context.Context, peer string, q digestsRequest) ([]byte, error) {
	if err := r.MayChange(peer, q.VMID); err != nil {
		return nil, err
	}
	return r.Keeper.Digests(ctx, q.Volume, q.Base, q.Ranges)
}

// take answers replicaTarget.Take.
func (r *Replicas) take(w http.ResponseWriter, req *http.Request) {
	var out peer.Response[struct{}]
	if err := r.receive(w, req, certs.PeerName(req.TLS)); err != nil {
		out.Kind, out.Error = model.KindOf(err), err.Error()
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(out) // the caller notices a broken answer itself
}

func (r *Replicas) receive(w http.ResponseWriter, req *http.Request, peer string) error {
	q := req.URL.Query()
	id, err := model.ParseVMID(q.Get("vmid"))
	if err != nil {
		return err
	}
	if err := r.MayChange(peer, id); err != nil {
		return err
	}
	free, err := r.hold(req.Context(), id, false, func() { _ = http.NewResponseController(w).SetReadDeadline(time.Now()) })
	if err != nil {
		return err
	}
	defer free()
	t := snapsync.Transfer{Whole: q.Get("whole") == "1", Base: q.Get("base"), Obsolete: q["obsolete"]}
	return r.Keeper.Take(req.Context(), q.Get("volume"), t, req.Body)
}

// replicaTarget implements snapsync.Far by another node's replicas.
type replicaTarget struct {
	Peers *peer.Client
	Node  string
	Bytes int64 // that were sent
	// Await is set if the caller needs the replica with its log applied, however long that takes.
	Await bool
}

// ReplicaTimeout is how long a target is waited for that does something at once, and how long one may take nothing of what is sent to it.
const ReplicaTimeout = 2 * time.Minute

// Lineages implements snapsync.Far.
func (t *replicaTarget) Lineages(
	ctx context.Context, id model.VMID, volumes []string,
) (all map[string]storage.Lineage, err error) {
	err = t.call(ctx, func(ctx context.Context) error {
		q := replicaRequest{VMID: id, Volumes: volumes}
		all, err = peer.Call[map[string]storage.Lineage](ctx, t.Peers, t.Node, replicaLineages, q)
		return err
	})
	return all, err
}

// Tidy implements snapsync.Far.
func (t *replicaTarget) Tidy(ctx context.Context, id model.VMID, keep snapsync.Keep) error {
	return t.call(ctx, func(ctx context.Context) error {
		_, err := peer.Call[struct{}](ctx, t.Peers, t.Node, replicaTidy, replicaRequest{VMID: id, Keep: keep})
		if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
			return model.Errorf(model.ErrBusy, "node %s did not finish within %s and continues in the background",
				t.Node, ReplicaTimeout)
		}
		return err
	})
}

// call makes a request. With Await, it repeats one that timed out while the target applied a log. The target ends
// that if it makes no progress.
func (t *replicaTarget) call(ctx context.Context, request func(context.Context) error) error {
	for {
		began := time.Now()
		one, cancel := context.WithTimeout(ctx, ReplicaTimeout)
		err := request(one)
		cancel()
		if !t.Await || !errors.Is(err, model.ErrBusy) || time.Since(began) < ReplicaTimeout/2 || ctx.Err() != nil {
			return err
		}
		storage.Advanced(ctx)
	}
}

// Take implements snapsync.Far.
func (t *replicaTarget) Take(
	ctx context.Context, id model.VMID, volume string, x snapsync.Transfer, send func(io.Writer) error,
) error {
	q := url.Values{"vmid": {id.String()}, "volume": {volume}, "base": {x.Base}, "obsolete": x.Obsolete}
	if x.Whole {
		q.Set("whole", "1")
	}
	answered, stop := context.WithCancel(ctx)
	var waiting sync.WaitGroup
	defer waiting.Wait()
	defer stop()
	_, err := peer.Stream[struct{}](ctx, t.Peers, t.Node, replicaTake, q, "the replication stream", ReplicaTimeout, func(w io.Writer) error {
		err := send(&countingWriter{ctx, w, &t.Bytes})
		waiting.Go(func() { // the target writes out its cache without a sign of progress; Stream limits that
			for answered.Err() == nil {
				storage.Advanced(ctx)
				state.Sleep(answered, Interval)
			}
		})
		return err
	})
	return err
}

// digests returns the function for snapsync.Cycle.Digests.
func (t *replicaTarget) digests(id model.VMID) func(context.Context, string, string, []storage.Range) ([]byte, error) {
	return func(ctx context.Context, volume, base string, ranges []storage.Range) ([]byte, error) {
		return peer.Call[[]byte](ctx, t.Peers, t.Node, replicaDigests, digestsRequest{id, volume, base, ranges})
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
	storage.Advanced(w.ctx)
	return n, err
}

// Register serves the requests of replication sources.
func (r *Replicas) Register(p *peer.Client) {
	peer.Handle(p, "peer/"+replicaLineages, r.lineages)
	peer.Handle(p, "peer/"+replicaTidy, r.tidy)
	peer.Handle(p, "peer/"+replicaDigests, r.digests)
	peer.Handle(p, "peer/"+replicaPrepare, r.prepare)
	p.HandleStream(replicaTake, r.take)
}
