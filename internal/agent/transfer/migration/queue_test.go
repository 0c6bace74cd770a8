package migration_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/transfer/migration"
	"sauh.dev/sauh/internal/core/drain"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestQueuedGuestsWaitForTheirTurn(t *testing.T) {
	n := agenttest.NewNode(t)
	for _, id := range []model.VMID{100, 101, 102} {
		s := agenttest.RunningSpec()
		s.VMID = id
		n.AddRunningVM(s)
	}
	l := migration.NewQueue(migration.QueueDeps{Processes: n.Member.Processes})
	l.SetBudget(drain.Budget{Parallel: 1, BandwidthMiB: 100})
	wanted := func(context.Context) error { return nil }
	first, err := l.Enter(t.Context(), 100, wanted)
	testutil.Must(t, err)
	if l.ShareMiB() != 100 || !l.Has(100) || l.Has(101) {
		t.Errorf("share %d, 100 queued %v, 101 queued %v", l.ShareMiB(), l.Has(100), l.Has(101))
	}
	gone := errors.New("the migration is no longer needed")
	if _, err := l.Enter(t.Context(), 102, func(context.Context) error { return gone }); !errors.Is(err, gone) ||
		l.Has(102) {
		t.Errorf("a guest that no longer has to migrate: %v", err)
	}
	second := make(chan error, 1)
	go func() {
		leave, err := l.Enter(t.Context(), 101, wanted)
		if err == nil {
			leave()
		}
		second <- err
	}()
	testutil.Eventually(t, "the second migration waits", func() bool { return l.Has(101) })
	select {
	case err := <-second:
		t.Fatalf("the second migration did not wait: %v", err)
	case <-time.After(100 * time.Millisecond):
	}
	first()
	testutil.Must(t, <-second)
	if l.Has(100) || l.Has(101) {
		t.Error("a guest is still in the queue")
	}
}

func TestGuestQueuedTwiceKeepsItsTurnIfOneCallerLeaves(t *testing.T) {
	n := agenttest.NewNode(t)
	for _, id := range []model.VMID{100, 101} {
		s := agenttest.RunningSpec()
		s.VMID = id
		n.AddRunningVM(s)
	}
	l := migration.NewQueue(migration.QueueDeps{Processes: n.Member.Processes})
	l.SetBudget(drain.Budget{Parallel: 1})
	wanted := func(context.Context) error { return nil }
	first, err := l.Enter(t.Context(), 100, wanted)
	testutil.Must(t, err)
	type sender struct {
		waiting chan struct{} // it is waiting, and has called recheck
		done    chan error
	}
	send := func(ctx context.Context) sender {
		s := sender{make(chan struct{}, 100), make(chan error, 1)}
		go func() {
			leave, err := l.Enter(ctx, 101, func(context.Context) error { s.waiting <- struct{}{}; return nil })
			if err == nil {
				leave()
			}
			s.done <- err
		}()
		return s
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	one := send(ctx)
	<-one.waiting
	other := send(t.Context())
	<-other.waiting
	cancel()
	if err := <-one.done; !errors.Is(err, context.Canceled) {
		t.Errorf("the cancelled migration: %v", err)
	}
	first()
	select {
	case err := <-other.done:
		testutil.Must(t, err)
	case <-time.After(time.Minute):
		t.Fatal("the other migration waits forever")
	}
	if l.Has(100) || l.Has(101) {
		t.Error("a guest is still in the queue")
	}
}
