//go:build lab && measure

package stock

import (
	"testing"

	"sauh.dev/sauh/internal/testutil/figure"
)

// The baseline is a plain `go build` with an empty build cache, and with the modules already downloaded.
func TestMeasureTheFirstRun(t *testing.T) {
	m := newMachine(t, "trixie")
	up, test := m.firstRun(t)
	build := m.run(t, "sudo env GOCACHE=/tmp/cold CGO_ENABLED=0 /root/.cache/sauh/go/bin/go build -buildvcs=false "+
		"-o /tmp/sauh ./cmd/sauh").Seconds()
	for _, c := range []struct {
		command        string
		seconds, limit float64
	}{{"make up", up.Seconds(), 2}, {"make test", test.Seconds(), 3}} {
		figure.Of("first run/"+c.command, 1000*c.seconds, "ms").Against(1000 * build).AtMost(c.limit).Report(t)
	}
}
