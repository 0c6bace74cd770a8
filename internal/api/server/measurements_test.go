package server_test

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/api/apitest"
)

func TestMeasurementEndpoints(t *testing.T) {
	transcript(t, "measurements", apitest.New(), `
GET /nodes/n1/rrddata?timeframe=hour
GET /nodes/n1/rrddata?timeframe=day&cf=MAX
GET /nodes/n1/rrddata?timeframe=decade
GET /nodes/n1/rrddata
GET /nodes/n1/rrddata?timeframe=century
GET /nodes/n1/rrddata?timeframe=hour&cf=MIN
GET /nodes/n1/qemu/100/rrddata?timeframe=week
GET /nodes/n1/qemu/100/rrddata?timeframe=minute&cf=MAX
GET /nodes/n1/qemu/100/rrddata?timeframe=decade
GET /nodes/n1/qemu/999/rrddata?timeframe=hour
GET /nodes/n1/storage/nas/rrddata?timeframe=month
GET /nodes/n1/storage/nas/rrddata?timeframe=year&cf=MAX
GET /nodes/n1/storage/none/rrddata?timeframe=hour
`)
}

func TestPrometheusFindsTheMetricsWhereItLooksForThem(t *testing.T) {
	srv := serve(t, apitest.New())
	for _, path := range []string{"/metrics", "/api2/json/sauh/metrics"} {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, srv.URL+path, nil)
		if err != nil {
			t.Fatal(err)
		}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if err != nil || resp.StatusCode != http.StatusOK || !strings.HasPrefix(resp.Header.Get("Content-Type"), "text/plain") || string(text) != "sauh_cluster_quorate 1\n" {
			t.Errorf("%s: %s %v %q, %v", path, resp.Status, resp.Header, text, err)
		}
	}
}
