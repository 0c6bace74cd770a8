package server_test

import (
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

// barrierNode responds like a node on which every task succeeds, but only once enough tasks were requested
// concurrently.
type barrierNode struct{ arrivals sync.WaitGroup }

func (n *barrierNode) RoundTrip(r *http.Request) (*http.Response, error) {
	body := `{"data":{"status":"stopped","exitstatus":"OK"}}`
	if strings.HasSuffix(r.URL.Path, "/status/shutdown") {
		body = `{"data":"UPID:n2:1"}`
		n.arrivals.Done()
		n.arrivals.Wait()
	}
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(body))}, nil
}

func TestMaxWorkersOfTheClusterAppliesToBulkActions(t *testing.T) {
	const workers = 6 // more than the default
	n, n2 := demotest.New(t), &barrierNode{}
	n.SetOnline("n2")
	n.Connect("n2", n2)
	n.Put(state.DatacenterKey, "max_workers: 6\n")
	for i := range model.VMID(workers - 1) { // and guest 102
		n.Put(model.GuestConfigKey("n2", 200+i), "memory: 64\n")
	}
	n2.arrivals.Add(workers)
	sendAs(serverWithACL(t, n, ""), access.Root, "POST", "/cluster/bulk-action/guest/shutdown", "")
	if log := bulkLog(t, n); strings.Count(strings.Join(log, "\n"), ": shut down") != workers {
		t.Errorf("task log: %q", log)
	}
}
