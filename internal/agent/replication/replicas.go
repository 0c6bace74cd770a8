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

	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/agent/peer"
	"sauh.dev/sauh/internal/agent/replicate"
	"sauh.dev/sauh/internal/agent/state"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// What a guest's node asks of the node that keeps replicas.
const (
	replicaLineages = "replica/lineages"
	replicaTidy     = "replica/tidy"
	replicaTake     = "replica/take"
)

type replicaRequest struct {
	VMID    model.VMID     `json:"vmid"`
	Volumes []string       `json:"volumes,omitempty"`
	Keep    replicate.Keep `json:"keep"`
}

// ReplicasDeps are the dependencies of [Replicas].
type ReplicasDeps struct {
	Node   string
	Mirror *mirror.Mirror
	Files  state.Guests
	Keeper replicate.Keeper
	Ctx    context.Context //nolint:containedctx // its life, which what a copy is brought up to date with outlasts its request by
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
	return r.Keeper.Begun(ctx, q.Volumes)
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
	return struct{}{}, r.Keeper.Tidy(r.Ctx, q.VMID, q.Keep)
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
	t := replicate.Transfer{Whole: q.Get("whole") == "1", Base: q.Get("base"), Obsolete: q["obsolete"]}
	return r.Keeper.Take(req.Context(), q.Get("volume"), t, req.Body)
}

// replicaTarget implements replicate.Far by another node's replicas.
type replicaTarget struct {
	Peers *peer.Client
	Node  string
	Bytes int64 // that were sent
}

// ReplicaTimeout is how long a target is waited for that does something at once, and how long one may take nothing of what is sent to it.
const ReplicaTimeout = 2 * time.Minute

// Lineages implements replicate.Far.
func (t *replicaTarget) Lineages(ctx context.Context, id model.VMID, volumes []string) (map[string]storage.Lineage, error) {
	ctx, cancel := context.WithTimeout(ctx, ReplicaTimeout)
	defer cancel()
	return peer.Call[map[string]storage.Lineage](ctx, t.Peers, t.Node, replicaLineages, replicaRequest{VMID: id, Volumes: volumes})
}

// Tidy implements replicate.Far.
func (t *replicaTarget) Tidy(ctx context.Context, id model.VMID, keep replicate.Keep) error {
	ctx, cancel := context.WithTimeout(ctx, ReplicaTimeout)
	defer cancel()
	_, err := peer.Call[struct{}](ctx, t.Peers, t.Node, replicaTidy, replicaRequest{VMID: id, Keep: keep})
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return model.Errorf(model.ErrBusy, "node %s did not finish within %s and continues in the background", t.Node, ReplicaTimeout)
	}
	return err
}

// Take implements replicate.Far.
func (t *replicaTarget) Take(
	ctx context.Context, id model.VMID, volume string, x replicate.Transfer, send func(io.Writer) error,
) error {
	q := url.Values{"vmid": {id.String()}, "volume": {volume}, "base": {x.Base}, "obsolete": x.Obsolete}
	if x.Whole {
		q.Set("whole", "1")
	}
	_, err := peer.Stream[struct{}](ctx, t.Peers, t.Node, replicaTake, q, "the replication stream", ReplicaTimeout, func(w io.Writer) error {
		return send(&countingWriter{ctx, w, &t.Bytes})
	})
	return err
}

type countingWriter struct {
	ctx   context.Context //nolint:containedctx // of the cycle that sends
	to    io.Writer
	wrote *int64
}

func (w *countingWriter) Write(b []byte) (int, error) {
	n, err := w.to.Write(b)
	*w.wrote += int64(n)
	storage.Progress(w.ctx, *w.wrote, 0)
	return n, err
}

// Register serves the requests of replication sources.
func (r *Replicas) Register(p *peer.Client) {
	peer.Handle(p, "peer/"+replicaLineages, r.lineages)
	peer.Handle(p, "peer/"+replicaTidy, r.tidy)
	p.HandleStream(replicaTake, r.take)
}
