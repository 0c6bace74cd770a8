package heartbeat_test

import (
	"flag"
	"math/rand/v2"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/heartbeat"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// seeds is the number of random worlds per property; 100 take about 5 s in total.
var seeds = flag.Uint64("seeds", 100, "number of random scenarios")

func TestNoAlarmWithoutDoubleRun(t *testing.T) {
	testutil.Slow(t, "a long sweep, which make check runs too")
	for seed := range *seeds {
		rng := rand.New(rand.NewPCG(seed, 7))
		w := newWorld(t, seed, 2+rng.IntN(3), anyNetwork(rng))
		if rng.IntN(4) == 0 {
			from, to := w.machines[0].name, w.machines[1].name
			w.net.partition = oneWay(from, to, 20*sec, 50*sec)
		}
		w.moveWithoutOverlap(rng, 100, 80*sec, rng.IntN(2) == 0)
		w.moveWithoutOverlap(rng, 101, 80*sec, false)
		w.addFillers(rng)
		w.run(100 * sec)
		if raised := w.raised(); len(raised) > 0 {
			t.Fatalf("seed %d: %d alarms, the first: %s\ntruth: %+v",
				seed, len(raised), raised[0], w.actualRuns[:min(20, len(w.actualRuns))])
		}
	}
}

func TestEachOverlapOfTwoSecondsRaisesAnAlarm(t *testing.T) {
	testutil.Slow(t, "a long sweep, which make check runs too")
	for seed := range *seeds {
		rng := rand.New(rand.NewPCG(seed, 8))
		w := newWorld(t, seed, 2+rng.IntN(3), anyNetwork(rng))
		both := 2*sec + time.Duration(rng.Int64N(int64(sec)))
		start := 10*sec + time.Duration(rng.Int64N(int64(10*sec)))
		before := time.Duration(rng.Int64N(int64(9*sec))) * time.Duration(rng.IntN(2))
		after := time.Duration(rng.Int64N(int64(9*sec))) * time.Duration(rng.IntN(2))
		a := actualRun{node: "n1", vmid: 100, from: start - before, to: start + both, revision: 5}
		b := actualRun{node: "n2", vmid: 100, from: start, to: start + both + after, revision: int64(5 + rng.IntN(2))}
		if rng.IntN(3) == 0 { // one within the other
			a.to, b.to = b.to, a.to
		}
		if rng.IntN(2) == 0 {
			a.node, b.node = b.node, a.node
		}
		w.actualRuns = append(w.actualRuns, a, b)
		w.addFillers(rng)
		w.run(60 * sec)
		raised := w.raised()
		if len(raised) == 0 {
			t.Fatalf("seed %d: no alarm; network %+v, truth: %+v", seed, w.net, w.actualRuns[:2])
		}
		for _, alarms := range w.alarms {
			for _, al := range alarms {
				if al.VMID != 100 || al.Runs[0].Node != "n1" || al.Runs[1].Node != "n2" || al.Overlap > both+50*ms {
					t.Fatalf("seed %d: overlap was %v on n1 and n2, alarm is %s", seed, both, al.String())
				}
			}
		}
	}
}

// moveWithoutOverlap moves a guest from node to node: by migrations with almost no gap, by stops and starts, and by
// failovers from paused nodes, where the guest runs for an instant when they resume.
func (w *world) moveWithoutOverlap(rng *rand.Rand, vmid model.VMID, until time.Duration, crashes bool) {
	at, node, revision := 5*sec, rng.IntN(len(w.machines)), int64(10)
	for at < until {
		r := actualRun{
			node: w.machines[node].name, vmid: vmid, from: at,
			to:  at + 300*ms + time.Duration(rng.Int64N(int64(15*sec))),
			lag: time.Duration(rng.Int64N(int64(300 * ms))), revision: revision,
		}
		m := w.machines[node]
		gap := time.Duration(rng.Int64N(int64(50 * ms)))
		switch {
		case crashes && len(m.pauses) == 0 && rng.IntN(3) == 0:
			suspended := pause{
				from: r.to, to: r.to + 5*sec + time.Duration(rng.Int64N(int64(40*sec))), stops: rng.IntN(3) == 0,
			}
			m.pauses = append(m.pauses, suspended)
			r.to = suspended.to // the agent reports it as running until lag after the pause
			gap = suspended.from + 10*sec + 520*ms - suspended.to
			if suspended.to-suspended.from < 11*sec {
				gap = 0 // the node resumed before a takeover, so the guest migrates
			}
		case rng.IntN(3) == 0:
			gap += time.Duration(rng.Int64N(int64(3 * sec)))
		}
		w.actualRuns = append(w.actualRuns, r)
		at, revision = r.to+gap, revision+1
		node = w.awakeNode(rng, node, at)
	}
}

// awakeNode picks another node that is not paused, or else the same one.
func (w *world) awakeNode(rng *rand.Rand, except int, at time.Duration) int {
	i := (except + 1 + rng.IntN(len(w.machines)-1)) % len(w.machines)
	for range w.machines {
		if m := w.machines[i]; m.awakeAt(at) == at && len(m.pauses) == 0 {
			return i
		}
		i = (i + 1) % len(w.machines)
	}
	return i
}

// addFillers gives each node more guests than fit into a datagram.
func (w *world) addFillers(rng *rand.Rand) {
	if rng.IntN(3) > 0 {
		return
	}
	for i, m := range w.machines {
		for n := range rng.IntN(200) {
			w.actualRuns = append(w.actualRuns, actualRun{
				node: m.name, vmid: model.VMID(1000*(i+1) + n), to: 1000 * sec, revision: 3,
			})
		}
	}
}

// oneWay drops everything from one node to another for a time.
func oneWay(from, to string, begin, end time.Duration) func(time.Duration, string, string, heartbeat.Network) bool {
	return func(t time.Duration, f, o string, _ heartbeat.Network) bool {
		return f == from && o == to && t >= begin && t < end
	}
}
