//go:build lab && measure

package labtest

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil/figure"
)

// creation is the result of one request to create a guest.
type creation struct {
	id               model.VMID
	upid             string
	request, outcome error
}

// createAll sends the requests over four connections, and then waits for the result of each task.
func (r *testLab) createAll(node string, batch []creation) {
	const connections = 4
	c := r.API(node)
	each := func(do func(context.Context, *creation)) {
		var wg sync.WaitGroup
		for first := range connections {
			wg.Go(func() {
				for i := first; i < len(batch); i += connections {
					ctx, cancel := context.WithTimeout(r.t.Context(), waitTimeout)
					do(ctx, &batch[i])
					cancel()
				}
			})
		}
		wg.Wait()
	}
	each(func(ctx context.Context, g *creation) { g.upid, g.request = createSmall(ctx, c, node, g.id) })
	each(func(ctx context.Context, g *creation) {
		if g.request == nil {
			g.outcome = c.WaitTask(ctx, g.upid, nil, nil)
		}
	})
}

func createSmall(ctx context.Context, c *client.Client, node string, id model.VMID) (upid string, err error) {
	params := map[string]string{"memory": "64", "name": "g" + id.String()}
	return c.CreateGuest(ctx, node, api.CreateGuestRequest{VMID: id, Params: params})
}

// The last 300 of 3,000 guests may cost at most 1.5 times as much to create as the first 300: in elapsed time, and in
// CPU time on the node that creates them and on the others. Every request must end in a guest that all nodes list.
// A batch takes about a second and its time varies, so the target applies to the median of several new clusters.
func TestMeasureCreatingManyGuests(t *testing.T) {
	const runs, limit = 3, 1.5
	ratios := map[string][]float64{}
	for run := range figure.Runs(runs) {
		t.Run(strconv.Itoa(run+1), func(t *testing.T) {
			for name, ratio := range creationGrowth(t) {
				ratios[name] = append(ratios[name], ratio)
			}
		})
	}
	for _, name := range slices.Sorted(maps.Keys(ratios)) {
		figure.Median("creation/"+name, ratios[name], "×").AtMost(limit).Report(t)
	}
}

// creationGrowth returns, for each kind of cost, that of the last batch divided by that of the first.
func creationGrowth(t *testing.T) map[string]float64 {
	t.Helper()
	const (
		guests, batch, firstID = 3000, 300, 1000 // a node remembers 500 tasks, so a batch must be smaller
		// The agents do part of the work once a second. Waiting for it charges its CPU time to the batch that caused
		// it.
		deferred = 1100 * time.Millisecond
	)
	r := open(t)
	all := make([]creation, guests)
	for i := range all {
		all[i].id = model.VMID(firstID + i)
	}
	t.Logf("HA manager: %s; store leader: %s", r.Cluster("n1").Manager, r.Cluster("n1").Leader)
	columns := []string{"elapsed time"}
	for _, n := range r.names {
		columns = append(columns, "CPU time on "+n)
	}
	cpuTimes := func() (used []time.Duration) {
		for _, n := range r.names {
			used = append(used, r.usage(n, agentUnit).cpu)
		}
		return used
	}
	cost := func(part []creation) []time.Duration {
		before, start := cpuTimes(), time.Now()
		r.createAll("n1", part)
		cost := []time.Duration{time.Since(start).Round(time.Millisecond)}
		r.waitOut(deferred)
		for i, after := range cpuTimes() {
			cost = append(cost, (after - before[i]).Round(time.Millisecond))
		}
		t.Logf("guests %s to %s: %v elapsed, CPU time by node %v", part[0].id, part[len(part)-1].id, cost[0], cost[1:])
		return cost
	}
	first := cost(all[:batch])
	for part := range slices.Chunk(all[batch:guests-batch], batch) {
		r.createAll("n1", part)
	}
	r.waitOut(deferred)
	last := cost(all[guests-batch:])
	r.accountFor(all)
	ratios := map[string]float64{}
	for i, name := range columns {
		ratios[name] = float64(last[i]) / float64(first[i])
	}
	return ratios
}

// accountFor fails the test for each request that failed, and for each difference from a node's list of guests.
func (r *testLab) accountFor(all []creation) {
	var created []model.VMID
	for _, g := range all {
		if g.request != nil || g.outcome != nil {
			r.t.Errorf("guest %s: request: %v; task %q: %v", g.id, g.request, g.upid, g.outcome)
			continue
		}
		created = append(created, g.id)
	}
	for _, n := range r.names {
		check := func() error {
			list, err := r.API(n).Guests(r.ctx(waitTimeout))
			listed := map[model.VMID]bool{}
			for _, g := range list {
				listed[g.VMID] = true
			}
			missing := slices.DeleteFunc(slices.Clone(created), func(id model.VMID) bool { return listed[id] })
			if err == nil && (len(missing) > 0 || len(list) != len(created)) {
				err = fmt.Errorf("%d guests are listed and %d were created; missing: %v",
					len(list), len(created), missing)
			}
			return err
		}
		if n != "n1" { // it may lag behind the node that ran the tasks
			r.Eventually(n+" lists all guests", waitTimeout, check)
		} else if err := check(); err != nil {
			r.t.Errorf("right after the last task, on n1: %v", err)
		}
	}
	fmt.Printf("%d requests, %d successful tasks; compared with the list on %d nodes\n",
		len(all), len(created), len(r.names))
}
