package server_test

import (
	"compress/gzip"
	"io"
	"net/http"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

func TestResponsesAreCompressedOnRequest(t *testing.T) {
	n := demotest.New(t)
	for i := range 50 {
		n.Put(model.GuestConfigKey("n1", model.VMID(1000+i)), "memory: 64\n")
	}
	srv := serve(t, n)
	for accepts, want := range map[string]string{
		"gzip": "gzip", "br;q=1.0, gzip;q=0.8": "gzip", "gzip;q=0": "", "identity": "", "": "",
	} {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, srv.URL+api.Prefix+"/nodes/n1/qemu",
			http.NoBody)
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Accept-Encoding", accepts)
		resp, err := http.DefaultTransport.RoundTrip(req)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		body := io.Reader(resp.Body)
		if resp.Header.Get("Content-Encoding") == "gzip" {
			if body, err = gzip.NewReader(body); err != nil {
				t.Fatal(err)
			}
		}
		b, err := io.ReadAll(body)
		if got := resp.Header.Get("Content-Encoding"); err != nil || got != want ||
			!strings.HasPrefix(string(b), `{"data":[{`) {
			t.Errorf("for %q: %q, %v, %.20s", accepts, got, err, b)
		}
	}
}
