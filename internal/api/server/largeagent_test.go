package server_test

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
)

// stalledReader is a client that does not read its response until done is closed.
type stalledReader struct {
	*httptest.ResponseRecorder
	writing chan<- struct{}
	done    <-chan struct{}
}

func (s stalledReader) Write(p []byte) (int, error) {
	s.writing <- struct{}{}
	<-s.done
	return len(p), nil
}

func TestUnreadLargeGuestAgentResponsesAreLimited(t *testing.T) {
	n := demotest.New(t)
	n.AddDisk()
	n.Boot(100).Handle("guest-get-users", func(json.RawMessage) (any, error) {
		return strings.Repeat("x", 100<<10), nil
	})
	handler := serve(t, n).Config.Handler
	request := func(command string) *http.Request {
		return httptest.NewRequest(http.MethodGet, "/api2/json/nodes/n1/qemu/100/agent/"+command, nil)
	}
	expect := func(command string, status int, text string) {
		t.Helper()
		w := httptest.NewRecorder()
		if handler.ServeHTTP(w, request(command)); w.Code != status || !strings.Contains(w.Body.String(), text) {
			t.Errorf("%s: %d %.200s", command, w.Code, w.Body)
		}
	}
	writing, done := make(chan struct{}), make(chan struct{})
	var wg sync.WaitGroup
	for range 2 {
		wg.Go(func() { handler.ServeHTTP(stalledReader{httptest.NewRecorder(), writing, done}, request("get-users")) })
		<-writing
	}
	expect("get-users", http.StatusInternalServerError, "too many large guest responses")
	expect("get-time", http.StatusOK, "result")
	close(done)
	wg.Wait()
	expect("get-users", http.StatusOK, "xxx")
}
