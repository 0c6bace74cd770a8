//go:build lab && measure

package labtest

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/admin/notify/notifytest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/figure"
)

// Measures the idle cost of a node's two daemons, the agent and the guard (for self-fencing), with 20 guests that halt
// in their firmware.
func TestMeasureAnIdleAgent(t *testing.T) {
	const (
		guests, first = 20, 130
		span          = 15 * time.Second
		limit         = 2.0 // percent of one CPU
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
	r.waitOut(5 * time.Second) // until the last guest has halted and the work of starting it is over
	initial := map[string]usage{}
	for _, n := range r.names {
		for _, unit := range []string{agentUnit, guardUnit} {
			initial[n+unit] = r.usage(n, unit)
		}
	}
	since := time.Now()
	r.waitOut(span)
	percent := func(node, unit string) float64 {
		was, is := initial[node+unit], r.usage(node, unit)
		took := time.Since(since)
		cost := 100 * float64(is.cpu-was.cpu) / float64(took)
		t.Logf("%s of %s: %.2f %% of a CPU, %.0f thread wakeups per second",
			unit, node, cost, float64(is.runs-was.runs)/took.Seconds())
		return cost
	}
	for _, n := range r.names {
		if both := percent(n, agentUnit) + percent(n, guardUnit); n == "n2" {
			figure.Of("idle/CPU", both, "%").AtMost(limit).Report(t)
		}
	}
}

// usage is a process's CPU usage, summed over its threads.
type usage struct {
	cpu  time.Duration
	runs int64 // how often its threads were scheduled
}

func (r *testLab) usage(node, unit string) (u usage) {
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

// The HA verdict is the cluster's prediction of whether each guest would be recovered (`sauh ha check`). Keeping it
// current for 1,000 HA resources may at most double the CPU time of an idle agent. The baseline is the same cluster
// before the guests are HA-managed, so the figure includes all other costs of HA. The guests are stopped, because no
// host has the memory; the nodes still check that they could start them.
func TestMeasureKeepingTheVerdictCurrent(t *testing.T) {
	const (
		guests, first = 1000, 1000
		round         = 30 * time.Second // after which the nodes repeat a start check
		limit         = 2.0
	)
	r := open(t)
	l, _, _ := r.listenInLab() // with a notification target, the notifier also watches the verdict
	server := &http.Server{Handler: new(notifytest.Webhook)}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { _ = server.Close() })
	r.HowTo("notifications.md", "Send to a webhook").Run("n1", "https://chat.example.com", "http://"+l.Addr().String())
	r.Must("n1", "storage set nas --content images,iso")
	r.Shell("n1", "mkdir -p /srv/nas/template/iso; truncate -s 1M /srv/nas/template/iso/x.iso")
	var resources strings.Builder
	for i := range guests {
		g := r.Guest(model.VMID(first + i))
		g.task(func(ctx context.Context, c *client.Client) (string, error) {
			return c.CreateGuest(ctx, r.names[i%len(r.names)], api.CreateGuestRequest{
				VMID: g.id, Params: map[string]string{
					"memory": "16", "virtio0": "nas:0.001,format=raw", "ide2": "nas:iso/x.iso,media=cdrom",
					"net0": "virtio,bridge=vmbr0",
				},
			})
		})
		fmt.Fprintf(&resources, "vm: %d\n\tstate stopped\n\n", g.id)
	}
	idle := func(span time.Duration) map[string]time.Duration { // CPU time per second
		r.waitOut(10 * time.Second) // until the changes have had their effects
		used := map[string]time.Duration{}
		for _, n := range r.names {
			used[n] = -r.usage(n, agentUnit).cpu
		}
		r.waitOut(span)
		for _, n := range r.names {
			used[n] = (used[n] + r.usage(n, agentUnit).cpu) / (span / time.Second)
		}
		return used
	}
	before := idle(round / 3)
	testutil.Must(t, os.WriteFile(filepath.Join(r.NAS(), "resources.cfg"), []byte(resources.String()), 0o600))
	r.Shell("n1", "cat /srv/nas/resources.cfg >/etc/sauh/cluster/ha/resources.cfg")
	r.Eventually("HA manages all guests", 5*waitTimeout, func() error {
		st, err := r.API("n1").HAStatus(r.ctx(waitTimeout))
		if err == nil && (len(st.Services) != guests ||
			slices.ContainsFunc(st.Services, func(s api.HAResource) bool { return s.Status != "stopped" })) {
			err = errors.New("not yet")
		}
		return err
	})
	began := time.Now()
	r.Must("n1", "ha check")
	t.Logf("ha check took %v", time.Since(began))
	after := idle(round)
	var ratios []float64
	for _, n := range r.names {
		t.Logf("the agent of %s used %v per second, and %v without HA", n, after[n], before[n])
		ratios = append(ratios, float64(after[n])/float64(before[n]))
	}
	figure.Median("verdict/CPU", ratios, "×").Highest().AtMost(limit).Report(t)
}
