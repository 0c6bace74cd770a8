package server_test

import (
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"

	"sauh.dev/sauh/internal/api/apitest"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

// meetingNode answers like a node on which every task succeeds, but only once enough tasks were requested at once.
type meetingNode struct{ arrivals sync.WaitGroup }

func (n *meetingNode) RoundTrip(r *http.Request) (*http.Response, error) {
	body := `{"data":{"status":"stopped","exitstatus":"OK"}}`
	if r.Method == http.MethodPost {
		body = `{"data":"UPID:n2:1"}`
		n.arrivals.Done()
		n.arrivals.Wait()
	}
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(body))}, nil
}

func TestMaxWorkersOfTheClusterAppliesToBulkActions(t *testing.T) {
	const workers = 6 // more than the default
	f, n2 := apitest.New(), &meetingNode{}
	f.Transports["n2"], f.Options, f.Guests = n2, map[string]string{"max_workers": "6"}, nil
	for i := range model.VMID(workers) {
		f.Guests = append(f.Guests, model.Guest{VMID: 200 + i, Node: "n2", Status: "running"})
	}
	n2.arrivals.Add(workers)
	sendAs(serverWithACL(t, f, ""), access.Root, "POST", "/cluster/bulk-action/guest/shutdown", "")
	if log := f.Logs[f.Tasks[0].UPID]; strings.Count(strings.Join(log, "\n"), ": shut down") != workers {
		t.Errorf("task log: %q", log)
	}
}
