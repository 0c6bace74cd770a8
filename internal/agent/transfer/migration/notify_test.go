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
	source, dest := n.Member.Metrics, metrics.New(metrics.Deps{History: history.Open(t.TempDir(), n.Agent.Log)})
	handler := func(supported bool) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			if strings.HasSuffix(r.URL.Path, "/peer/migrate/history") {
				var req metrics.HistoryRequest
				if !supported {
					http.NotFound(w, r)
					return
				}
				if err := json.NewDecoder(r.Body).Decode(&req); err != nil {
					t.Error(err)
				}
				if _, err := dest.ReceiveHistory(r.Context(), "n1", req); err != nil {
					t.Error(err)
				}
			}
			_, _ = w.Write([]byte("{}"))
		}
	}
	routeTo(n, d.Peers, "n8", handler(false))
	routeTo(n, d.Peers, "n9", handler(true))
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
		transferred  bool
	}{
		100: {
			"n8", "NOTE: the guest's metrics history was not transferred to n8: node n8 runs an older version that " +
				"does not support this operation; upgrade it", false,
		},
		101: {"n9", "", true},
	} {
		n.Put(model.GuestConfigKey("n1", id), "memory: 32\n")
		n.Sync()
		for s := range 12 {
			source.History.Add(now.Add(time.Duration(s-24)*10*time.Second), metrics.GuestHistory(id),
				map[string]float64{"cpu": 0.5})
		}
		all := measured(source, id)
		upid, err := d.Migrate(t.Context(), id, api.MigrateRequest{Target: c.target})
		testutil.Must(t, n.Run(upid, err))
		lines, _, err := n.Agent.Tasks.TaskLog(t.Context(), upid, 0, 0)
		testutil.Must(t, err)
		if noted := slices.ContainsFunc(lines, func(l api.LogLine) bool {
			return strings.HasSuffix(l.T, c.note) && c.note != ""
		}); noted == c.transferred {
			t.Errorf("to %s: the task log is %v", c.target, lines)
		}
		if left, arrived := measured(source, id), measured(dest, id); all == 0 || left+arrived != all ||
			(arrived > 0) != c.transferred {
			t.Errorf("of %d rows, %d remain and %d were transferred to %s", all, left, arrived, c.target)
		}
	}
}
