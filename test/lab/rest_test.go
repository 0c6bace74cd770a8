//go:build room && measure

package labtest

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil/figure"
)

// What an agent and its guard cost while nothing happens, on a node with 20 guests that halt in their firmware.
func TestMeasureAnAgentAtRest(t *testing.T) {
	const (
		guests, first = 20, 130
		span          = 30 * time.Second
		most          = 2.0 // percent of one processor
	)
	r := open(t)
	for i := range guests {
		g := r.Guest(model.VMID(first + i))
		g.task(func(ctx context.Context, c *client.Client) (string, error) {
			return c.CreateGuest(ctx, "n2", api.CreateGuestRequest{VMID: g.id, Start: true, Params: map[string]string{
				"memory": "32", "args": "-boot reboot-timeout=-1",
			}})
		})
	}
	r.waitOut(10 * time.Second) // until the last of them has halted, and its start is forgotten
	begun := map[string]usage{}
	for _, n := range r.names {
		for _, unit := range []string{agentUnit, guardUnit} {
			begun[n+unit] = r.usage(n, unit)
		}
	}
	since := time.Now()
	r.waitOut(span)
	percent := func(node, unit string) float64 {
		was, is := begun[node+unit], r.usage(node, unit)
		took := time.Since(since)
		cost := 100 * float64(is.cpu-was.cpu) / float64(took)
		t.Logf("%s of %s: %.2f %% of a processor, %.0f times a second a thread was run", unit, node, cost, float64(is.runs-was.runs)/took.Seconds())
		return cost
	}
	for _, n := range r.names {
		if both := percent(n, agentUnit) + percent(n, guardUnit); n == "n2" {
			figure.Of("idle/CPU", both, "%").AtMost(most).Report(t)
		}
	}
}

// usage is what a process has used of the processors, by the kernel's count for each of its threads.
type usage struct {
	cpu  time.Duration
	runs int64 // how often one of its threads was given a processor
}

func (r *room) usage(node, unit string) (u usage) {
	r.t.Helper()
	files, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", r.PID(node, unit)))
	if err != nil || len(files) == 0 {
		r.t.Fatalf("%s of %s has no threads: %v", unit, node, err)
	}
	for _, f := range files {
		text, err := os.ReadFile(f)
		if err != nil {
			r.t.Fatal(err)
		}
		var n [3]int64
		for i, field := range strings.Fields(string(text)) {
			if n[i], err = strconv.ParseInt(field, 10, 64); err != nil {
				r.t.Fatal(err)
			}
		}
		u.cpu += time.Duration(n[0])
		u.runs += n[2]
	}
	return u
}
