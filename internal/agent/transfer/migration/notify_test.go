package migration_test

import (
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/node/history"
	"sauh.dev/sauh/internal/agent/runtime/metrics"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/rrd"
	"sauh.dev/sauh/internal/testutil"
)

func TestMetricsHistoryMigratesWithTheGuest(t *testing.T) {
	n := agenttest.NewNode(t)
	d := n.Member.MigrationSource
	d.Liveness = agenttest.AllOnline{}
	here, there := n.Member.Metrics, metrics.New(metrics.Deps{History: history.Open(t.TempDir(), n.Agent.Log)})
	answers := func(knows bool) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			if strings.HasSuffix(r.URL.Path, "/peer/migrate/history") {
				var asked metrics.HistoryRequest
				if !knows {
					http.NotFound(w, r)
					return
				}
				if err := json.NewDecoder(r.Body).Decode(&asked); err != nil {
					t.Error(err)
				}
				if _, err := there.ReceiveHistory(r.Context(), "n1", asked); err != nil {
					t.Error(err)
				}
			}
			_, _ = w.Write([]byte("{}"))
		}
	}
	routeTo(n, d.Peers, "n8", answers(false))
	routeTo(n, d.Peers, "n9", answers(true))
	now := time.Now()
	measured := func(m *metrics.Collector, id model.VMID) (rows int) {
		for _, r := range m.History.Rows(now, metrics.GuestHistory(id), rrd.Frames()["hour"], false) {
			if r.Values != nil {
				rows++
			}
		}
		return rows
	}
	for id, c := range map[model.VMID]struct {
		target, note string
		goes         bool
	}{
		100: {"n8", "NOTE: the guest's metrics history was not transferred to n8: node n8 runs an older version that does not support this operation; upgrade it", false},
		101: {"n9", "", true},
	} {
		n.Put(model.GuestConfigKey("n1", id), "memory: 32\n")
		n.Sync()
		for s := range 12 {
			here.History.Add(now.Add(time.Duration(s-24)*10*time.Second), metrics.GuestHistory(id), map[string]float64{"cpu": 0.5})
		}
		all := measured(here, id)
		upid, err := d.Migrate(t.Context(), id, api.MigrateRequest{Target: c.target})
		testutil.Must(t, n.Run(upid, err))
		lines, _, err := n.Agent.Tasks.TaskLog(t.Context(), upid, 0, 0)
		testutil.Must(t, err)
		if noted := slices.ContainsFunc(lines, func(l api.LogLine) bool { return strings.HasSuffix(l.T, c.note) && c.note != "" }); noted == c.goes {
			t.Errorf("to %s: the task says %v", c.target, lines)
		}
		if left, came := measured(here, id), measured(there, id); all == 0 || left+came != all || (came > 0) != c.goes {
			t.Errorf("of %d rows %d are left and %d came to %s", all, left, came, c.target)
		}
	}
}
