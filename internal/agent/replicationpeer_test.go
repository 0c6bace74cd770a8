package agent

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/replicate"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// slowImage is a copy in a directory into which much has to be written.
type slowImage struct {
	*kept
	begun, written chan struct{}
}

func (s slowImage) Snapshots(context.Context, string) ([]string, error) {
	return []string{"rep_300-0_1000", "rep_300-0_2000"}, nil
}

func (s slowImage) DeleteSnapshot(ctx context.Context, _, _ string) error {
	close(s.begun)
	select {
	case <-s.written:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func TestWhatHasComeIsPutIntoACopyAlsoWhenNobodyWaitsForIt(t *testing.T) {
	n, _, k := lostNode(t)
	r, s := n.m.copies.replicas, slowImage{k, make(chan struct{}), make(chan struct{})}
	r.keeper.Storages = func() (map[string]replicate.Storage, error) { return map[string]replicate.Storage{"tank": s}, nil }
	asked, giveUp := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() {
		_, err := r.tidy(asked, "n2", replicaRequest{VMID: 300, Keep: replicate.Keep{Job: "300-0", Snapshot: "rep_300-0_2000", Volumes: []string{diskOf300}}})
		done <- err
	}()
	<-s.begun
	giveUp()
	if _, err := r.lineages(asked, "n2", replicaRequest{VMID: 300, Volumes: []string{diskOf300}}); !errors.Is(err, model.ErrBusy) {
		t.Errorf("the next cycle hears %v", err)
	}
	close(s.written)
	if err := <-done; err != nil {
		t.Errorf("it broke off: %v", err)
	}
}

// A node that lost its power never ends what it was sending.
func TestACycleEndsWhatItsNodeStillSendsOfAnEarlierOne(t *testing.T) {
	n, _, _ := lostNode(t)
	r := n.m.copies.replicas
	ended := make(chan struct{}, 9)
	free, err := r.hold(t.Context(), 300, false, func() { ended <- struct{}{} })
	must(t, err)
	go func() {
		select {
		case <-ended:
		case <-t.Context().Done():
		}
		free()
	}()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if there, err := r.lineages(ctx, "n2", replicaRequest{VMID: 300, Volumes: []string{diskOf300}}); err != nil || !there[diskOf300].Replica {
		t.Errorf("the node's next cycle hears %v: %v", there, err)
	}
}

func TestACycleTellsHowMuchItHasSent(t *testing.T) {
	p, told := newNode(t).receiver(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		_, _ = io.WriteString(w, "{}")
	}), int64(0)
	to := &replicaTarget{peers: p, node: "n2"}
	ctx := storage.WithProgress(t.Context(), func(done, _ int64) { told = done })
	for range 2 {
		must(t, to.Take(ctx, 100, "tank:vm-100-disk-0", true, func(w io.Writer) error {
			_, err := io.WriteString(w, "12345")
			return err
		}))
	}
	if told != 10 || to.bytes != 10 {
		t.Errorf("of 10 bytes %d were told, and %d counted", told, to.bytes)
	}
}

// What a node without power was sending has no end: nobody tells the target that it is gone.
func TestAGuestDoesNotWaitForWhatItsLostNodeWasSending(t *testing.T) {
	n, _, _ := lostNode(t)
	r := n.m.failovers.replicas
	ended := make(chan error, 1)
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) { ended <- r.receive(w, req, "n2") }))
	defer srv.Close()
	body, send := io.Pipe()
	defer send.Close()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, srv.URL+"?vmid=300&volume="+diskOf300, body)
	must(t, err)
	go func() {
		if resp, err := http.DefaultClient.Do(req); err == nil {
			resp.Body.Close()
		}
	}()
	_, err = io.WriteString(send, "half of it")
	must(t, err)
	eventually(t, "it is being received", func() bool { r.mu.Lock(); defer r.mu.Unlock(); return len(r.held) == 1 })
	n.put(model.ProtectedPrefix+"300", `{"node":"n2"}`)
	must(t, n.failover(api.FailoverRequest{}))
	if err := <-ended; err == nil {
		t.Error("half of the changes were taken for all")
	}
}
