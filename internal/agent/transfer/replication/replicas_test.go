package replication_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/agent/transfer/replication"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// slowImage is a replica in a directory. Deleting its older snapshot merges the received changes into the image, which
// takes long.
type slowImage struct {
	*agenttest.ReplicaStorage
	started, written chan struct{}
}

func (s slowImage) Snapshots(context.Context, string) ([]string, error) {
	return []string{"rep_300-0_1000", "rep_300-0_2000"}, nil
}

func (s slowImage) DeleteSnapshot(ctx context.Context, _, _ string) error {
	close(s.started)
	select {
	case <-s.written:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Keeper manages the replicas on this node. Prune deletes their old snapshots, and Lineages lists the remaining ones.
func TestChangesAreMergedEvenIfTheCallerStopsWaiting(t *testing.T) {
	n, _, k := agenttest.NewFailoverNode(t)
	r, s := n.Member.Replication.Replicas, slowImage{k, make(chan struct{}), make(chan struct{})}
	r.Keeper.Storages = func() (map[string]snapsync.Storage, error) {
		return map[string]snapsync.Storage{"tank": s}, nil
	}
	reqCtx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() {
		_, err := r.Prune(reqCtx, "n2", replication.ReplicaRequest{
			VMID: 300,
			Keep: snapsync.Retention{Job: "300-0", Snapshot: "rep_300-0_2000", Volumes: []string{agenttest.DiskOf300}},
		})
		done <- err
	}()
	<-s.started
	cancel()
	if _, err := r.Lineages(reqCtx, "n2", replication.ReplicaRequest{
		VMID: 300, Volumes: []string{agenttest.DiskOf300},
	}); !errors.Is(err, model.ErrBusy) {
		t.Errorf("the next cycle gets %v", err)
	}
	close(s.written)
	if err := <-done; err != nil {
		t.Errorf("the transfer was interrupted: %v", err)
	}
}

// A node that has lost power never closes its stream.
func TestNewCycleInterruptsTheStreamOfAnEarlierOne(t *testing.T) {
	n, _, _ := agenttest.NewFailoverNode(t)
	r := n.Member.Replication.Replicas
	ended := make(chan struct{}, 9)
	free, err := r.Hold(t.Context(), 300, false, func() { ended <- struct{}{} })
	testutil.Must(t, err)
	go func() {
		select {
		case <-ended:
		case <-t.Context().Done():
		}
		free()
	}()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if lineages, err := r.Lineages(ctx, "n2", replication.ReplicaRequest{
		VMID: 300, Volumes: []string{agenttest.DiskOf300},
	}); err != nil || !lineages[agenttest.DiskOf300].Replica {
		t.Errorf("the node's next cycle gets %v: %v", lineages, err)
	}
}

func TestCycleReportsTheBytesSent(t *testing.T) {
	p, reports := agenttest.NewNode(t).Receiver(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		_, _ = io.WriteString(w, "{}")
	}), new(atomic.Int64)
	to := &replication.ReplicaTarget{Peers: p, Node: "n2"}
	ctx := storage.WithStallResetHook(t.Context(), func() { reports.Add(1) })
	for range 2 {
		testutil.Must(t,
			to.Receive(ctx, 100, "tank:vm-100-disk-0", snapsync.Transfer{Whole: true}, func(w io.Writer) error {
				_, err := io.WriteString(w, "12345")
				return err
			}))
	}
	if reports.Load() < 2 || to.Bytes != 10 {
		t.Errorf("two streams reported progress %d times, and %d of 10 bytes were counted", reports.Load(), to.Bytes)
	}
}

// A node that has lost power never closes its stream, and the target is not notified.
func TestFailoverAbortsOpenStreamFromFailedNode(t *testing.T) {
	n, _, _ := agenttest.NewFailoverNode(t)
	r := n.Member.Failovers.Replicas
	ended := make(chan error, 1)
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		ended <- r.Receive(w, req, "n2")
	}))
	defer srv.Close()
	body, send := io.Pipe()
	defer send.Close()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost,
		srv.URL+"?vmid=300&volume="+agenttest.DiskOf300, body)
	testutil.Must(t, err)
	go func() {
		if resp, err := http.DefaultClient.Do(req); err == nil {
			resp.Body.Close()
		}
	}()
	_, err = io.WriteString(send, "half of it")
	testutil.Must(t, err)
	testutil.Eventually(t, "the stream is being received", func() bool {
		r.Mu().Lock()
		defer r.Mu().Unlock()
		return len(*r.Held()) == 1
	})
	n.Put(model.ProtectedPrefix+"300", `{"node":"n2"}`)
	testutil.Must(t, n.Failover(api.FailoverRequest{}))
	if err := <-ended; err == nil {
		t.Error("a truncated stream was accepted")
	}
}
