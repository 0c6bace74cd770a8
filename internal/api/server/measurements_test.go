package server_test

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/rrd"
)

// twoSteps replaces each history by two steps, in the first of which nothing was measured.
type twoSteps struct{ api.Measurements }

func (twoSteps) NodeHistory(f rrd.Frame, useMax bool) []rrd.Row {
	values := map[string]float64{"cpu": 0.1, "memtotal": 25_265_438_720}
	if useMax {
		values["cpu"] = 0.9
	}
	return []rrd.Row{{At: demotest.Start - 2*f.Step}, {At: demotest.Start - f.Step, Values: values}}
}

func (s twoSteps) GuestHistory(_ model.VMID, f rrd.Frame, useMax bool) []rrd.Row {
	return s.NodeHistory(f, useMax)
}

func (s twoSteps) StorageHistory(name string, f rrd.Frame, useMax bool) ([]rrd.Row, error) {
	_, err := s.Measurements.StorageHistory(name, f, useMax)
	return s.NodeHistory(f, useMax), err
}

func TestMeasurementEndpoints(t *testing.T) {
	n := demotest.New(t)
	n.Backend.Measurements = twoSteps{n.Backend.Measurements}
	transcript(t, "measurements", n, `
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

func TestMetricsAreServedAtPrometheusPath(t *testing.T) {
	srv := serve(t, demotest.New(t))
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
		if err != nil || resp.StatusCode != http.StatusOK || !strings.HasPrefix(resp.Header.Get("Content-Type"),
			"text/plain") || !strings.Contains(string(text), "\nsauh_cluster_quorate 1\n") {
			t.Errorf("%s: %s %v %q, %v", path, resp.Status, resp.Header, text, err)
		}
	}
}
