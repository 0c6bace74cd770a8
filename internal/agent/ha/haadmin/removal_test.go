package haadmin_test

import (
	"context"
	"strings"
	"sync"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// laggingStore delivers no changes until a linearizable read.
type laggingStore struct {
	store.Store
	read     context.Context
	markRead context.CancelFunc
}

func (s laggingStore) Watch(ctx context.Context, prefix string, from int64) <-chan store.Batch {
	<-s.read.Done()
	return s.Store.Watch(ctx, prefix, from)
}

func (s laggingStore) List(ctx context.Context, prefix string, r store.Read) ([]store.KV, int64, error) {
	if r == store.Linearizable {
		s.markRead()
	}
	return s.Store.List(ctx, prefix, r)
}

// lagBehind makes the node's cache of the HA resources miss all changes from now on, until its next linearizable read.
func lagBehind(t *testing.T, n *agenttest.Node) {
	s := laggingStore{Store: n.Store}
	s.read, s.markRead = context.WithCancel(t.Context())
	cache := storecache.New(s, n.Member.Log, nil)
	var wg sync.WaitGroup
	wg.Go(func() { cache.Run(t.Context()) })
	t.Cleanup(wg.Wait)
	<-cache.Loaded()
	n.Member.Resources.Store, n.Member.Resources.Cache = s, cache
}

func TestHAResourceRemovalOnAnotherNodeAppliesAtOnce(t *testing.T) {
	start := func(n *agenttest.Node) error {
		_, err := n.Member.Power.Start(n.T.Context(), 100, api.PowerRequest{})
		return err
	}
	for name, tt := range map[string]struct {
		key, value string
		request    func(*agenttest.Node) error
		refusal    string
	}{
		"stop while frozen": {model.HAModeKey, `{"disarm":"freeze"}`, func(n *agenttest.Node) error {
			_, err := n.Member.Power.Stop(n.T.Context(), 100, api.PowerRequest{})
			return err
		}, "HA is disarmed"},
		"start after an error": {model.HAStatusPrefix + "vm:100", `{"state":"error"}`, start, "in error state"},
		"local disk": {"", "", func(n *agenttest.Node) error {
			return n.Set("", "", "virtio1", "own:0.001")
		}, "HA could no longer recover"},
		"template": {"", "", func(n *agenttest.Node) error {
			_, err := n.Member.Disks.MakeTemplate(n.T.Context(), 100, "")
			return err
		}, "is an HA resource"},
	} {
		t.Run(name, func(t *testing.T) {
			n := agenttest.NewAPINode(t, 100)
			n.Storage("own", "")
			n.Put(model.GuestConfigKey("n1", 100), "memory: 64\n")
			if tt.key != "" {
				n.Put(tt.key, tt.value)
			}
			if err := tt.request(n); err == nil || !strings.Contains(err.Error(), tt.refusal) {
				t.Fatalf("before the removal: got %v, want %q", err, tt.refusal)
			}
			lagBehind(t, n)
			n.Put(state.HAResourcesKey, "")
			testutil.Must(t, tt.request(n))
		})
	}
}
