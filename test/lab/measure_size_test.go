//go:build lab && measure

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

// Measures what an idle agent costs in clusters of 8 and 32 nodes: the medians of the etcd voters and of the other
// nodes.
func TestMeasureIdleNodesByClusterSize(t *testing.T) {
	nonVoterCPU := map[string]float64{}
	for _, name := range []string{"8", "32"} {
		t.Run(name, func(t *testing.T) {
			size, _ := strconv.Atoi(name)
			r := openWithNodes(t, size, "default")
			r.waitOut(10 * time.Second)
			costs, voting := r.idleCosts(10*time.Second), r.voters("n1")
			for _, role := range []string{"voter", "non-voter"} {
				var cpu, memory, traffic []float64
				for n, c := range costs {
					if slices.Contains(voting, n) == (role == "voter") {
						cpu, memory, traffic = append(cpu, c.cpu), append(memory, c.memory), append(traffic, c.traffic)
					}
				}
				of := "size/" + name + "/" + role
				c, m := figure.Median(of+"/CPU", cpu, "%"), figure.Median(of+"/memory", memory, "MiB")
				if role == "non-voter" {
					nonVoterCPU[name], m = c.Value, m.AtMost(150)
				}
				c.Report(t)
				m.Report(t)
				figure.Median(of+"/traffic", traffic, "KiB/s").Report(t)
			}
		})
	}
	small, large := nonVoterCPU["8"], nonVoterCPU["32"]
	if small == 0 || large == 0 {
		t.Fatal("the target needs the non-voters of 8 and of 32 nodes")
	}
	figure.Of("size/growth of CPU", large/small, "×").AtMost(3).Report(t)
}

func (r *testLab) idleCosts(span time.Duration) map[string]idleCost {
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
func (r *testLab) traffic(node string) (bytes float64) {
	for _, nic := range []string{"eth0:", "eth1:"} {
		counters := r.agentCounters(node, "net/dev", nic)
		bytes += counters[0] + counters[8]
	}
	return bytes
}

// agentCounters returns the numbers that follow label in a file of the agent's directory in /proc.
func (r *testLab) agentCounters(node, file, label string) (numbers []float64) {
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
