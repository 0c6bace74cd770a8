package heartbeat_test

import (
	"fmt"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/heartbeat"
	"sauh.dev/sauh/internal/core/model"
)

// BenchmarkASecondOf256Nodes measures one node's work per second with 256 nodes and 20,000 guests, excluding the
// kernel's.
func BenchmarkASecondOf256Nodes(b *testing.B) {
	const nodes, each = 256, 78
	now := 1000 * sec
	d := heartbeat.NewDetector(now, "n0", "b1", nil)
	var names []string
	recorders := make([]*heartbeat.Recorder, nodes)
	running := make([][]heartbeat.Guest, nodes)
	for n := range nodes {
		names = append(names, fmt.Sprintf("n%d", n))
		recorders[n] = &heartbeat.Recorder{}
		for i := range each {
			running[n] = append(running[n], heartbeat.Guest{
				VMID: model.VMID(100 + n*each + i), Epoch: 3, Revision: 1000,
			})
		}
	}
	d.Step(now, heartbeat.Members{Names: names})
	seq := uint64(1)
	for b.Loop() {
		for range time.Second / heartbeat.Interval {
			now += heartbeat.Interval
			seq++
			var in [][]byte
			b.StopTimer()
			for n := 1; n < nodes; n++ {
				recorders[n].Sample(now, running[n])
				m := heartbeat.Message{
					From: names[n], To: "n0", Boot: "b", Seq: seq, Sent: now, Sampled: now,
					Echo: heartbeat.Echo{Boot: "b1", Sent: now, Arrived: now}, Claims: recorders[n].NextClaims(),
				}
				in = append(in, heartbeat.Seal(m, secret(1)))
				m.Network = heartbeat.Cluster
				in = append(in, heartbeat.Seal(m, secret(1)))
			}
			b.StartTimer()
			for _, data := range in {
				m, err := heartbeat.Open(data, []heartbeat.Key{secret(1)})
				if err != nil {
					b.Fatal(err)
				}
				d.Step(now, heartbeat.Datagram{Network: m.Network, Message: m})
			}
			recorders[0].Sample(now, running[0])
			d.Step(now, heartbeat.OwnSample{Claims: recorders[0].All()})
			claims := recorders[0].NextClaims()
			for n := 1; n < nodes; n++ {
				for k := range heartbeat.Network(2) {
					heartbeat.Seal(heartbeat.Message{
						Network: k, From: "n0", To: names[n], Boot: "b1", Seq: seq, Sent: now, Sampled: now,
						Echo: d.Echo(names[n]), Claims: claims,
					}, secret(1))
				}
			}
		}
	}
	if d.Counters().Alarms > 0 || d.Counters().Accepted == 0 {
		b.Fatal(d.Counters())
	}
}
