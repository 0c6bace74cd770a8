package ha_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/rules"
	"sauh.dev/sauh/internal/testutil"
)

// largeCluster returns a cluster of 256 nodes in racks of 40 with 20,000 running guests.
func largeCluster(dead int) ha.View {
	v := ha.View{
		Revision: 1000, Quorate: true, LeaseValid: true, Manager: model.Manager{Node: "n255", Term: 1},
		ManagerRevision: 5,
		Resources:       map[model.VMID]pveconf.HAState{}, Protected: map[model.VMID]ha.Protected{},
		Intents:  map[model.VMID]ha.Intent{},
		Statuses: map[model.VMID]ha.StatusRecord{}, Config: map[model.VMID]ha.Resource{}, Unix: 1_000_000,
	}
	for i := range 256 {
		m := member(fmt.Sprintf("n%d", i), int64(i+1), int64(i+10))
		m.MemoryMiB, m.CPUs, m.Rack = 512<<10, 128, fmt.Sprintf("r%d", i/40)
		if i < dead {
			m.Live.Fenced, m.TakeoverAllowed, m.SinceRenewal = true, true, time.Minute
		}
		v.Members = append(v.Members, m)
	}
	for i := range 20_000 {
		id, node := model.VMID(100+i), fmt.Sprintf("n%d", i%256)
		v.Guests = append(v.Guests, ha.Guest{
			VMID: id, Node: node, Revision: 7, MemoryMiB: 2048 + int64(i%7)*1024, CPUs: 2, Storages: []string{"nas"},
		})
		v.Resources[id] = pveconf.HAStarted
		v.Config[id] = ha.Resource{MaxRestart: 1, MaxRelocate: 1}
		v.Protected[id] = ha.Protected{Node: node, Revision: 8}
		v.Statuses[id] = ha.StatusRecord{State: ha.StatusStarted, Node: node, Revision: 9}
	}
	return v
}

// largeClusterWithRules is largeCluster with 1000 rules and automatic rebalancing.
func largeClusterWithRules(t testing.TB) ha.View {
	v := largeCluster(0)
	var text strings.Builder
	for i := range 1000 {
		fmt.Fprintf(&text, "resource-affinity: apart-%d\n\tresources vm:%d,vm:%d\n\taffinity negative\n\n",
			i, 100+2*i, 101+2*i)
	}
	parsed, err := pveconf.ParseHARules([]byte(text.String()))
	if err != nil {
		t.Fatal(err)
	}
	var nodes []rules.Node
	for _, m := range v.Members {
		nodes = append(nodes, rules.Node{Name: m.Name, Rack: m.Rack})
	}
	v.Rules = rules.Compile(parsed, nodes)
	v.Policy.PlacementMode, v.Policy.Rebalance, v.Policy.Balance = place.Static, true, place.DefaultBalanceParams()
	return v
}

// largeClusterInMaintenance is largeCluster with one node in maintenance, so that every guest is evaluated.
func largeClusterInMaintenance() ha.View {
	v := largeCluster(0)
	v.Members[3].Request.Maintenance = true
	return v
}

// recoveries is how many guests a new manager recovers in one step.
func recoveries(v ha.View) int {
	s := ha.New("n255", ha.DefaultParams())
	_, actions := s.Step(0, v)
	moves := 0
	for _, a := range actions {
		if _, ok := a.(ha.Recover); ok {
			moves++
		}
	}
	return moves
}

func TestABigClusterRecoversOnlyTheGuestsOfLostNodes(t *testing.T) {
	for name, tt := range map[string]struct {
		view ha.View
		want int
	}{
		"healthy":     {largeCluster(0), 0},
		"maintenance": {largeClusterInMaintenance(), 0},
		"rules":       {largeClusterWithRules(t), 0},
		"rack lost":   {largeCluster(40), 32*79 + 8*78},
	} {
		if got := recoveries(tt.view); got != tt.want {
			t.Errorf("%s: %d guests are recovered, want %d", name, got, tt.want)
		}
	}
}

func TestAssessmentOfBigClusterHasEveryGuest(t *testing.T) {
	if got := len(ha.Assess("n255", ha.DefaultParams(), largeCluster(0)).Cluster().Guests); got != 20_000 {
		t.Errorf("got %d guests, want 20000", got)
	}
}

// encoding is the baseline of the benchmarks: one pass over all guests of the view. Their limits are about three times
// the ratios in docs/reference/performance.md.
func encoding(b *testing.B, v ha.View) func() {
	return func() {
		if _, err := json.Marshal(v.Guests); err != nil {
			b.Fatal(err)
		}
	}
}

func BenchmarkManagerStep(b *testing.B) {
	for name, v := range map[string]ha.View{
		"healthy": largeCluster(0), "maintenance": largeClusterInMaintenance(), "rules": largeClusterWithRules(b),
	} {
		b.Run(name, func(b *testing.B) { testutil.Ratio(b, 12, encoding(b, v), func() { recoveries(v) }) })
	}
}

func BenchmarkAssessment(b *testing.B) {
	v := largeCluster(0)
	p := ha.Assess("n255", ha.DefaultParams(), v)
	testutil.Ratio(b, 4, encoding(b, v), func() { p.Cluster() })
}

func BenchmarkRackDies(b *testing.B) {
	v := largeCluster(40)
	testutil.Ratio(b, 70, encoding(b, v), func() { recoveries(v) })
}
