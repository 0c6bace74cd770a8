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

// observer tells one side what the store says: the intent's fate, the other
// node's end, a lost quorum. It watches, and asks once a second besides.
type observer struct {
	deps Deps
	id   model.VMID
	note Note
	out  chan migrate.Event

	cancel context.CancelFunc
	wg     sync.WaitGroup
}

func (d Deps) observe(ctx context.Context, id model.VMID, n Note) *observer {
	return begin(ctx, &observer{deps: d, id: id, note: n, out: make(chan migrate.Event)}, (*observer).run)
}

// observeNode looks after the other node alone.
func (d Deps) observeNode(ctx context.Context, n Note) *observer {
	return begin(ctx, &observer{deps: d, note: n, out: make(chan migrate.Event)}, (*observer).follow)
}

func begin(ctx context.Context, o *observer, f func(*observer, context.Context)) *observer {
	ctx, o.cancel = context.WithCancel(ctx)
	o.wg.Add(1)
	go func() {
		defer o.wg.Done()
		f(o, ctx)
	}()
	return o
}

// stop ends the observer and waits for it. On nil it does nothing.
func (o *observer) stop() {
	if o != nil {
		o.cancel()
		o.wg.Wait()
	}
}

// events is nil, and so never ready, for an observer that was not started.
func (o *observer) events() <-chan migrate.Event {
	if o == nil {
		return nil
	}
	return o.out
}

func (o *observer) follow(ctx context.Context) {
	ticker := time.NewTicker(storeEvery)
	defer ticker.Stop()
	for {
		o.look(ctx)
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
	}
}

func (o *observer) run(ctx context.Context) {
	watch := o.deps.Store.Watch(ctx, intentKey(o.id), o.note.IntentRevision+1)
	ticker := time.NewTicker(storeEvery)
	defer ticker.Stop()
	silent := 0
	for {
		select {
		case <-ctx.Done():
			return
		case b, ok := <-watch:
			if !ok || b.Err != nil {
				watch = nil // the question once a second remains
				continue
			}
		case <-ticker.C:
			o.look(ctx)
		}
		fate, err := o.deps.fate(ctx, o.id, o.note)
		switch {
		case errors.Is(err, store.ErrNoQuorum):
			if silent++; silent == storeLost {
				o.tell(ctx, migrate.NoQuorum{})
			}
		case err == nil:
			silent = 0
			if fate != migrate.Pending {
				o.tell(ctx, migrate.Decided{Fate: fate})
				return
			}
		}
	}
}

// look reports that the other node was fenced or began anew since the intent was written.
func (o *observer) look(ctx context.Context) {
	epoch, kv, err := o.deps.epoch(ctx, o.note.Other, store.Local)
	if kv.ModRevision == 0 {
		return // not known here, or the context ended
	}
	if err != nil {
		o.tell(ctx, migrate.Failed{Reason: err.Error()})
	} else if epoch != o.note.OtherEpoch {
		o.tell(ctx, migrate.Failed{Reason: fmt.Sprintf("node %s was fenced during the migration", o.note.Other)})
	}
}

func (o *observer) tell(ctx context.Context, ev migrate.Event) {
	select {
	case o.out <- ev:
	case <-ctx.Done():
	}
}
