//go:build room && measure

package labtest

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/testutil/figure"
)

// idleCost is what an idle agent uses.
type idleCost struct {
	cpu     float64 // percent of one CPU
	memory  float64 // resident MiB
	traffic float64 // KiB/s, sent and received on both networks
}

// What an idle agent costs in clusters of 3, 8 and 32 nodes: the medians of the voters and of the other nodes.
func TestMeasureIdleNodesByClusterSize(t *testing.T) {
	nonVoter := map[int]idleCost{}
	for _, name := range []string{"3", "8", "32"} {
		t.Run(name, func(t *testing.T) {
			size, _ := strconv.Atoi(name)
			r := sized(t, size, "default")
			r.waitOut(20 * time.Second)
			costs, voting := r.idleCosts(30*time.Second), r.voters("n1")
			byRole := map[bool][]idleCost{}
			for n, c := range costs {
				byRole[slices.Contains(voting, n)] = append(byRole[slices.Contains(voting, n)], c)
			}
			t.Logf("%d nodes, leader: %v", size, costs[r.Cluster("n1").Leader])
			medianCost(byRole[true]).report(t, "size/"+name+"/voter")
			if others := byRole[false]; len(others) > 0 {
				nonVoter[size] = medianCost(others)
				nonVoter[size].report(t, "size/"+name+"/non-voter")
			}
		})
	}
	small, large := nonVoter[8], nonVoter[32]
	if small.cpu == 0 || large.cpu == 0 {
		t.Fatal("the targets need the non-voters of 8 and of 32 nodes")
	}
	figure.Of("size/growth of CPU", large.cpu/small.cpu, "×").AtMost(3).Report(t)
	figure.Of("size/32/non-voter/memory", large.memory, "MiB").AtMost(150).Report(t)
}

func (c idleCost) report(t *testing.T, name string) {
	t.Helper()
	figure.Of(name+"/CPU", c.cpu, "%").Report(t)
	figure.Of(name+"/memory", c.memory, "MiB").Report(t)
	figure.Of(name+"/traffic", c.traffic, "KiB/s").Report(t)
}

func (c idleCost) String() string {
	return fmt.Sprintf("%.2f %% CPU, %.0f MiB, %.1f KiB/s", c.cpu, c.memory, c.traffic)
}

func medianCost(all []idleCost) idleCost {
	median := func(of func(idleCost) float64) float64 {
		values := make([]float64, len(all))
		for i, c := range all {
			values[i] = of(c)
		}
		slices.Sort(values)
		return values[len(values)/2]
	}
	return idleCost{
		median(func(c idleCost) float64 { return c.cpu }), median(func(c idleCost) float64 { return c.memory }),
		median(func(c idleCost) float64 { return c.traffic }),
	}
}

func (r *room) idleCosts(span time.Duration) map[string]idleCost {
	type sample struct {
		at    time.Time
		cpu   time.Duration
		bytes float64
	}
	take := func(node string) sample {
		return sample{cpu: r.usage(node, agentUnit).cpu, bytes: r.traffic(node), at: time.Now()}
	}
	before := map[string]sample{}
	for _, n := range r.names {
		before[n] = take(n)
	}
	r.waitOut(span)
	costs := map[string]idleCost{}
	for _, n := range r.names {
		was, is := before[n], take(n)
		seconds := is.at.Sub(was.at).Seconds()
		costs[n] = idleCost{
			cpu: 100 * (is.cpu - was.cpu).Seconds() / seconds, traffic: (is.bytes - was.bytes) / 1024 / seconds,
			memory: r.agentCounters(n, "status", "VmRSS:")[0] / 1024,
		}
	}
	return costs
}

// traffic returns the bytes that a node has received and sent.
func (r *room) traffic(node string) (bytes float64) {
	for _, nic := range []string{"eth0:", "eth1:"} {
		counters := r.agentCounters(node, "net/dev", nic)
		bytes += counters[0] + counters[8]
	}
	return bytes
}

// agentCounters returns the numbers that follow label in a file of the agent's directory in /proc.
func (r *room) agentCounters(node, file, label string) (numbers []float64) {
	r.t.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", r.PID(node, agentUnit), file))
	_, rest, found := strings.Cut(string(text), label)
	if err != nil || !found {
		r.t.Fatalf("%s of %s has no %s: %v", file, node, label, err)
	}
	line, _, _ := strings.Cut(rest, "\n")
	for field := range strings.FieldsSeq(line) {
		if n, err := strconv.ParseFloat(field, 64); err == nil {
			numbers = append(numbers, n)
		}
	}
	return numbers
}
