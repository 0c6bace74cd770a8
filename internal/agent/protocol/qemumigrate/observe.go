package qemumigrate

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
)

// observer turns the state in the store (etcd) into events for one side: the migration's outcome, the fencing of the
// other node, and the loss of quorum. It watches the migration record (model.Intent), and also polls once a second.
type observer struct {
	deps  Deps
	id    model.VMID
	local LocalState
	out   chan migrate.Event

	cancel context.CancelFunc
	wg     sync.WaitGroup
}

func (d Deps) observe(ctx context.Context, id model.VMID, n LocalState) *observer {
	return startObserver(ctx, &observer{deps: d, id: id, local: n, out: make(chan migrate.Event)}, (*observer).run)
}

// observeNode starts an observer that only checks the other node's liveness.
func (d Deps) observeNode(ctx context.Context, n LocalState) *observer {
	return startObserver(ctx, &observer{deps: d, local: n, out: make(chan migrate.Event)}, (*observer).runNodeOnly)
}

func startObserver(ctx context.Context, o *observer, f func(*observer, context.Context)) *observer {
	ctx, o.cancel = context.WithCancel(ctx)
	o.wg.Go(func() {
		f(o, ctx)
	})
	return o
}

// stop ends the observer and waits for it. It does nothing on a nil observer.
func (o *observer) stop() {
	if o != nil {
		o.cancel()
		o.wg.Wait()
	}
}

// events returns the observer's channel. For a nil observer it returns nil, which is never ready.
func (o *observer) events() <-chan migrate.Event {
	if o == nil {
		return nil
	}
	return o.out
}

func (o *observer) runNodeOnly(ctx context.Context) {
	ticker := time.NewTicker(storeInterval)
	defer ticker.Stop()
	for {
		o.checkPeer(ctx)
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
	}
}

func (o *observer) run(ctx context.Context) {
	watch := o.deps.Store.Watch(ctx, intentKey(o.id), o.local.IntentRevision+1)
	ticker := time.NewTicker(storeInterval)
	defer ticker.Stop()
	failures := 0
	for {
		select {
		case <-ctx.Done():
			return
		case b, ok := <-watch:
			if !ok || b.Err != nil {
				watch = nil // polling continues
				continue
			}
		case <-ticker.C:
			o.checkPeer(ctx)
		}
		outcome, err := o.deps.outcome(ctx, o.id, o.local)
		switch {
		case errors.Is(err, store.ErrNoQuorum):
			if failures++; failures == noQuorumPolls {
				o.send(ctx, migrate.NoQuorum{})
			}
		case err == nil:
			failures = 0
			if outcome != migrate.Pending {
				o.send(ctx, migrate.Decided{Outcome: outcome})
				return
			}
		}
	}
}

// checkPeer reports a failure if the other node is fenced or has has been fenced since the migration began, which shows
// as another epoch than in the migration record.
func (o *observer) checkPeer(ctx context.Context) {
	epoch, kv, err := o.deps.epoch(ctx, o.local.Other, store.Local)
	if kv.ModRevision == 0 {
		return // the liveness record could not be read from the local store, or the context has ended
	}
	if err != nil {
		o.send(ctx, migrate.Failed{Reason: err.Error()})
	} else if epoch != o.local.OtherEpoch {
		o.send(ctx, migrate.Failed{Reason: fmt.Sprintf("node %s was fenced during the migration", o.local.Other)})
	}
}

func (o *observer) send(ctx context.Context, ev migrate.Event) {
	select {
	case o.out <- ev:
	case <-ctx.Done():
	}
}
