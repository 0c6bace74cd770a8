package metrics

import "github.com/prometheus/client_golang/prometheus"

// collectHeartbeats reports the counters of the heartbeats between nodes, and the state of each network in use.
func (m *Collector) collectHeartbeats(out chan<- prometheus.Metric) {
	send := func(name, help string, kind prometheus.ValueType, v uint64, labels prometheus.Labels) {
		desc := prometheus.NewDesc("sauh_heartbeat_"+name, help, nil, labels)
		out <- prometheus.MustNewConstMetric(desc, kind, float64(v))
	}
	b, boolValue := m.Heartbeats(), map[bool]uint64{true: 1}
	send("up", "Whether the heartbeats have started.", prometheus.GaugeValue, boolValue[b != nil], nil)
	if b == nil {
		return
	}
	for _, n := range b.Networks() {
		if n.Addr.IsValid() {
			send("link_up", "Whether the node can listen and send on the network.", prometheus.GaugeValue,
				boolValue[n.Listening && n.Err == ""], prometheus.Labels{"network": n.Network.String()})
		}
	}
	c := b.Counters()
	send("sent_total", "Heartbeats sent.", prometheus.CounterValue, c.Sent, nil)
	send("send_errors_total", "Heartbeats that could not be sent.", prometheus.CounterValue, c.SendErrors, nil)
	send("accepted_total", "Heartbeats received and accepted.", prometheus.CounterValue, c.Accepted, nil)
	for reason, count := range map[string]uint64{
		"malformed": c.Malformed, "signature": c.UnknownKey + c.Forged, "foreign": c.Foreign, "stale": c.Stale,
		"unconfirmed": c.Unconfirmed,
	} {
		send("rejected_total", "Datagrams received and rejected.", prometheus.CounterValue, count,
			prometheus.Labels{"reason": reason})
	}
}
