package nodestatus_test

import (
	"context"
	"encoding/json"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

// A request that failed for lack of space is retried until it succeeds, but not while the guest's node is undecided.
func TestGuestPausedByIOErrorIsResumed(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.Member.Processes.Watch = nil
	n.Member.Health.Retry = time.Millisecond
	q := n.FakeVM(true)
	var full atomic.Bool
	full.Store(true)
	var tries atomic.Int32
	state := func() string {
		if full.Load() || tries.Load() == 0 {
			return "io-error"
		}
		return "running"
	}
	fails := func() {
		q.Event("BLOCK_IO_ERROR", map[string]any{
			"qom-path": "/machine/peripheral/virtio0/virtio-backend", "operation": "write", "action": "stop",
			"nospace": true, "reason": "No space left on device",
		})
	}
	q.Handle("query-status", func(json.RawMessage) (any, error) {
		return map[string]any{"status": state(), "running": state() == "running"}, nil
	})
	q.Handle("query-block", func(json.RawMessage) (any, error) {
		return []map[string]any{{"qdev": "/machine/peripheral/virtio0/virtio-backend", "io-status": "nospace"}}, nil
	})
	q.Handle("cont", func(json.RawMessage) (any, error) {
		if tries.Add(1); full.Load() {
			fails()
		}
		return nil, nil
	})
	n.Put(model.IntentPrefix+"100", `{"vmid":100,"source":"n1","target":"n2"}`)
	p, stop := startWatching(n, 100)
	defer stop()
	testutil.Eventually(t, "the guest is reported as halted", p.Halted.Load)
	testutil.WantError(t, n.Run(n.Member.Backend.Power.Suspend(t.Context(), 100, api.PowerRequest{})), model.ErrBusy,
		"guest 100 is paused by a disk I/O error and resumes automatically when its storage accepts writes again")
	if slices.Contains(q.Commands(), "cont") {
		t.Error("a migrating guest was resumed")
	}
	testutil.Eventually(t, "the I/O error is reported", func() bool {
		return p.Entry.DiskStatus() == guest.StatusIOError
	})
	n.Delete(model.IntentPrefix + "100")
	testutil.Eventually(t, "the resume is retried", func() bool { return tries.Load() > 2 })
	full.Store(false)
	testutil.Eventually(t, "the guest resumes", func() bool { return !p.Halted.Load() && p.Entry.DiskStatus() == "" })
	done := tries.Load()
	<-time.After(20 * n.Member.Health.Retry)
	if now := tries.Load(); now != done {
		t.Errorf("a running guest was resumed %d more times", now-done)
	}
}

func TestAGuestIsRestartedOnlyIfItsFailedDiskHasLostItsNFSLocks(t *testing.T) {
	for _, c := range []struct {
		disk, status string
		restart      bool
	}{{"virtio0", "failed", true}, {"virtio0", "nospace", false}, {"virtio1", "failed", false}} {
		t.Run(c.disk+" "+c.status, func(t *testing.T) {
			n, _, _ := agenttest.NewStartNode(t)
			n.Member.Processes.Watch = nil
			n.Member.Health.Retry = time.Millisecond
			n.Member.Health.LostLocks = func(_ int, path string) bool { return path == "/nfs/a" }
			var restarted atomic.Bool
			n.Member.Health.Restart = func(context.Context, model.VMID, *guest.Process, string) error {
				restarted.Store(true)
				return nil
			}
			q := n.FakeVM(true, qemu.Disk{ID: "virtio0", Path: "/nfs/a"}, qemu.Disk{ID: "virtio1", Path: "/local/b"})
			q.Handle("query-status", func(json.RawMessage) (any, error) {
				return map[string]any{"status": "io-error"}, nil
			})
			q.Handle("query-block", func(json.RawMessage) (any, error) {
				return []map[string]any{
					{"qdev": "/machine/peripheral/" + c.disk + "/virtio-backend", "io-status": c.status},
				}, nil
			})
			_, stop := startWatching(n, 100)
			defer stop()
			resumed := func() bool { return slices.Contains(q.Commands(), "cont") }
			testutil.Eventually(t, "the guest is restarted or resumed", func() bool {
				return restarted.Load() || resumed()
			})
			if restarted.Load() != c.restart || resumed() == c.restart {
				t.Errorf("restarted: %v, resumed: %v", restarted.Load(), resumed())
			}
		})
	}
}
