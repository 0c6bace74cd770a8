package etcd

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/testutil/figure"
)

// These benchmarks measure what faults cost the writers. Their limits follow from the store's timeouts and etcd's
// election timeout. The slowest write without a fault, measured in the same run, is added to each.

// writeDuring writes on the given nodes for d, and injects fault after one second.
func writeDuring(t testing.TB, nodes []*netnsNode, d time.Duration, fault func()) map[string][]put {
	t.Helper()
	var mu sync.Mutex
	all := map[string][]put{}
	var wg sync.WaitGroup
	for _, n := range nodes {
		wg.Go(func() {
			answer, err := n.do(nodeCommand{Puts: d})
			mu.Lock()
			defer mu.Unlock()
			if err == nil {
				all[n.cfg.Name] = answer.Puts
			}
		})
	}
	sleep(time.Second)
	fault()
	wg.Wait()
	return all
}

// summarize returns the longest duration of a write, and the numbers of failed and of all writes.
func summarize(all map[string][]put) (longest time.Duration, failed, count int) {
	for _, list := range all {
		for _, p := range list {
			longest, count = max(longest, p.Took), count+1
			if p.Error != "" {
				failed++
			}
		}
	}
	return longest, failed, count
}

// report logs a summary of the writes whose start time satisfies part.
func (r *netnsCluster) report(t testing.TB, what string, all map[string][]put, part func(start time.Time) bool) {
	t.Helper()
	for _, name := range slices.Sorted(maps.Keys(all)) {
		list := slices.DeleteFunc(slices.Clone(all[name]), func(p put) bool { return !part(time.Unix(0, p.Start)) })
		longest, failed, count := summarize(map[string][]put{name: list})
		t.Logf("%s: %s wrote %d times, %d failed, longest %v",
			what, name, count, failed, longest.Round(time.Millisecond))
	}
}

// baseline starts a cluster and returns its slowest write and its writes per second without a fault.
func baseline(b *testing.B) (r *netnsCluster, slowest time.Duration, rate float64) {
	b.Helper()
	r = buildNetnsCluster(b)
	r.start(b)
	const d = 2 * time.Second
	slowest, _, count := summarize(writeDuring(b, r.nodes, d, func() {}))
	return r, slowest, float64(count) / d.Seconds()
}

// reportStall replaces the time per iteration, which is mostly waiting, by the stall that the writers saw.
func reportStall(b *testing.B, name, target string, stalls []time.Duration, baseline time.Duration) {
	figure.Times("store/"+name, stalls).Highest().Want(target, !b.Failed()).Report(b)
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(baseline.Seconds()*1000, "baseline-ms")
}

// A broken switch stalls writes for at most a second and causes no election. If its links stay up, only timeouts reveal
// the fault, and a few writes may take longer or fail.
func BenchmarkSwitchFailure(b *testing.B) {
	b.Run("links down", func(b *testing.B) { breakSwitches(b, "links down", (*netnsCluster).linksDown, 0) })
	b.Run("links up", func(b *testing.B) { breakSwitches(b, "links up", (*netnsCluster).blackhole, 6) })
}

// breakSwitches breaks one switch after the other while all members write.
func breakSwitches(b *testing.B, name string, fault switchFault, mayFail int) {
	r, base, rate := baseline(b)
	const d = faultTime + 4*time.Second
	var stalls []time.Duration
	for range figure.Runs(1) {
		for k := 1; k <= 2; k++ {
			leader, term := r.awaitLeader(b)
			var back time.Time
			all := writeDuring(b, r.nodes, d, func() {
				fault(r, b, k, true)
				sleep(faultTime)
				back = time.Now()
				fault(r, b, k, false)
			})
			r.report(b, fmt.Sprintf("switch %d down", k), all, func(start time.Time) bool { return start.Before(back) })
			r.report(b, fmt.Sprintf("switch %d restored", k), all, back.Before)
			longest, failed, count := summarize(all)
			stalls = append(stalls, longest)
			for _, p := range slices.Concat(slices.Collect(maps.Values(all))...) {
				if p.Error == "" && p.Took > time.Second+base {
					failed++
				}
			}
			if least := int(rate * d.Seconds() / 7); failed > mayFail || count < least {
				b.Errorf("switch %d: %d of %d puts failed or took over %v; want at most %d of at least %d",
					k, failed, count, time.Second+base, mayFail, least)
			}
			if now, termNow := r.awaitLeader(b); now != leader || termNow != term {
				b.Errorf("switch %d: leader %s of term %d became %s of term %d, want no election",
					k, leader, term, now, termNow)
			}
		}
	}
	target := "≤ 1 s"
	if mayFail > 0 {
		target += fmt.Sprintf(" for all but %d writes", mayFail)
	}
	reportStall(b, name, target, stalls, base)
}

// Writes resume within 4 s of the leader's death: one election takes 1 to 2 s, and a split vote needs another.
// A write in flight waits for the new leader.
func BenchmarkLeaderFailure(b *testing.B) {
	r, base, _ := baseline(b)
	var stalls []time.Duration
	for range figure.Runs(1) {
		leader, followers := r.roles(b)
		var killed time.Time
		var stall time.Duration
		all := writeDuring(b, followers, 5500*time.Millisecond, func() {
			leader.kill()
			killed = time.Now()
		})
		for name, list := range all {
			i := slices.IndexFunc(list, func(p put) bool {
				return p.Error == "" && time.Unix(0, p.Start).After(killed)
			})
			if i < 0 {
				b.Fatalf("%s committed nothing after the leader died", name)
			}
			stall = max(stall, time.Unix(0, list[i].Start).Add(list[i].Took).Sub(killed))
		}
		stalls = append(stalls, stall)
		if longest, _, _ := summarize(all); max(stall, longest) > 4*time.Second+base {
			b.Errorf("first write after %v, longest call %v; want at most %v", stall, longest, 4*time.Second+base)
		}
		r.powerOn(b, leader)
		leader.must(b, nodeCommand{Start: &leader.cfg})
		r.awaitAllWritable(b)
	}
	reportStall(b, "leader killed", "≤ 4 s", stalls, base)
}

// A transfer of the leadership fails no write.
func BenchmarkLeadershipTransfer(b *testing.B) {
	r, base, _ := baseline(b)
	var stalls []time.Duration
	for range figure.Runs(1) {
		leader, followers := r.roles(b)
		all := writeDuring(b, followers, 3*time.Second, func() { leader.must(b, nodeCommand{Transfer: true}) })
		longest, failed, _ := summarize(all)
		stalls = append(stalls, longest)
		if longest > time.Second+base || failed > 0 {
			b.Errorf("longest put %v, %d failed; want at most %v and none", longest, failed, time.Second+base)
		}
	}
	reportStall(b, "leader changed", "≤ 1 s", stalls, base)
}
