package metrics

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
)

// haCache keeps frequent scrapes from evaluating the HA verdicts each time. A verdict says whether HA could recover a
// guest if its node failed now.
type haCache struct {
	mu     sync.Mutex
	at     time.Time
	status api.HAStatus
}

func (m *Collector) haStatus() api.HAStatus {
	m.ha.mu.Lock()
	defer m.ha.mu.Unlock()
	if time.Since(m.ha.at) >= sampleInterval {
		// it reads only the store cache; `sauh doctor` reports an error
		m.ha.status, _ = m.HAStatus(context.Background())
		m.ha.at = time.Now()
	}
	return m.ha.status
}

// collectHA reports the verdicts on this node's HA resources. The node that is the HA manager adds those of offline
// nodes.
func (m *Collector) collectHA(out chan<- prometheus.Metric) {
	if resources, _ := m.Files.Cache.Snapshot().Get(state.HAResourcesKey); len(resources.Value) == 0 {
		return
	}
	send := func(name, help string, v float64, labels prometheus.Labels) {
		out <- prometheus.MustNewConstMetric(prometheus.NewDesc("sauh_ha_"+name, help, nil, labels),
			prometheus.GaugeValue, v)
	}
	st := m.haStatus()
	if st.Quorate && st.Tolerance != nil {
		send("tolerated_node_failures", "Nodes that can fail at once while HA recovers every guest.",
			float64(st.Tolerance.Nodes), nil)
	}
	online := func(node string) bool {
		return slices.ContainsFunc(st.Nodes, func(n api.HANodeStatus) bool {
			return n.Node == node && n.State == "online"
		})
	}
	for _, s := range st.Services {
		p := s.Protection
		if p == nil || p.Node != st.Local && (st.Manager != st.Local || online(p.Node)) {
			continue
		}
		send("verdict", "The verdict of `sauh ha check` on the resource; always 1.", 1,
			prometheus.Labels{"vmid": p.VMID.String(), "verdict": p.Verdict})
		if p.Verdict == api.HAProtected {
			send("failover_loss_seconds", "Writes that the guest would lose at most if its node failed now.",
				p.LossSeconds, prometheus.Labels{"vmid": p.VMID.String()})
		}
	}
}
