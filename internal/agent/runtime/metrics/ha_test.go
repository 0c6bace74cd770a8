package metrics_test

import (
	"context"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
)

func (m *fixture) haMetrics() (lines []string) {
	for line := range strings.Lines(m.metrics()) {
		if rest, ok := strings.CutPrefix(strings.TrimSpace(line), "sauh_ha_"); ok {
			lines = append(lines, rest)
		}
	}
	return lines
}

func TestHAVerdictMetricIsExportedByExactlyOneNode(t *testing.T) {
	for manager, ofOfflineNodes := range map[string][]string{
		"n1": {`verdict{verdict="down",vmid="104"} 1`}, "n2": nil,
	} {
		m := newFixture(agenttest.NewAPINode(t, 100, 101, 102))
		m.Put(model.LivePrefix+"n1", string(state.MustJSON(model.Live{BootID: m.Agent.BootID, Epoch: 1, Seq: 2})))
		m.Put(model.LivePrefix+"n4", `{"boot_id":"b-n4","epoch":2,"fenced":true}`)
		m.Put(model.NodePrefix+"n4", string(state.MustJSON(model.Node{Name: "n4", ID: 4})))
		m.Put(model.ManagerKey, string(state.MustJSON(model.Manager{Node: manager})))
		m.Put(model.GuestConfigKey("n2", 103), "memory: 64\n")
		m.Put(model.GuestConfigKey("n4", 104), "memory: 64\n")
		m.Put(state.HAResourcesKey, m.Get(state.HAResourcesKey)+"vm: 103\n\nvm: 104\n")
		m.Put(model.ProtectedPrefix+"100", `{"node":"n1"}`)
		m.Put(model.HAStatusPrefix+"vm:102", string(state.MustJSON(ha.Status{State: ha.StatusError, Node: "n1"})))

		want := []string{
			`failover_loss_seconds{vmid="100"} 0`, "tolerated_node_failures 0", `verdict{verdict="down",vmid="102"} 1`,
		}
		want = append(append(want, ofOfflineNodes...),
			`verdict{verdict="protected",vmid="100"} 1`, `verdict{verdict="unprotected",vmid="101"} 1`)
		if diff := cmp.Diff(want, m.haMetrics()); diff != "" {
			t.Errorf("with the manager on %s:\n%s", manager, diff)
		}
	}
}

func TestScrapesShareOneEvaluationOfTheVerdict(t *testing.T) {
	m, calls := newFixture(agenttest.NewAPINode(t)), 0
	m.Member.Metrics.HAStatus = func(context.Context) (api.HAStatus, error) {
		calls++
		p := &api.HAProtection{VMID: 100, Node: "n1", Verdict: api.HAProtected, LossSeconds: 42}
		return api.HAStatus{Local: "n1", Services: []api.HAResource{{Protection: p}}}, nil
	}
	if got := m.haMetrics(); got != nil || calls != 0 {
		t.Errorf("without HA resources: %q after %d evaluations", got, calls)
	}
	m.Put(state.HAResourcesKey, "vm: 100\n")
	const scrapes = 5
	for range scrapes {
		if got := m.haMetrics(); len(got) != 2 || got[0] != `failover_loss_seconds{vmid="100"} 42` {
			t.Errorf("%q", got)
		}
	}
	if calls == scrapes {
		t.Error("each scrape evaluates the verdict")
	}
}
