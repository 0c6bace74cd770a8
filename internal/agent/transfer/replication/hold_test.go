package replication_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/protocol/arbiter"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

func TestDestroyingAGuestEndsItsSyncFirst(t *testing.T) {
	n := agenttest.NewNode(t)
	key := model.GuestConfigKey("n1", 100)
	n.Put(key, "cores: 1\n")
	ctx, end := context.WithCancelCause(t.Context())
	done := testutil.Value(n.Member.Arbiters.Of(100).BeginSync(end))(t)
	var existed atomic.Bool
	go func() {
		<-ctx.Done()
		_, ok := n.Member.Cache.Snapshot().Get(key)
		existed.Store(ok)
		done()
	}()
	testutil.Must(t, n.DestroyGuest(100))
	if !existed.Load() || !errors.Is(context.Cause(ctx), arbiter.ErrWanted) {
		t.Errorf("the sync was not cancelled first: %v", context.Cause(ctx))
	}
}

func TestNoSyncStartsWhileItsGuestIsHeld(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("own", "")
	n.Put(model.GuestConfigKey("n1", 100), "virtio0: own:100/vm-100-disk-0.qcow2,size=1G\n")
	defer testutil.Value(n.Member.Arbiters.Of(100).Exclusive(t.Context()))(t)()
	job := pveconf.Replication{ID: "100-0", Guest: 100, Target: "n2"}
	_, err := n.Member.Replication.Sync(t.Context(), job, false, t.Logf)
	if state := n.Member.Replication.State(job.ID); !errors.Is(err, arbiter.ErrWanted) || state.Failures > 0 {
		t.Errorf("got %v with %d failures", err, state.Failures)
	}
}
