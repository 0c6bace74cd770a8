package place_test

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
	"sauh.dev/sauh/internal/testutil"
)

// The sizes that DESIGN.md promises.
const (
	manyNodes, manyGuests = 256, 20_000
	rackSize              = 40
)

// largeCluster returns a cluster with racks of 40 nodes. Of every 20 guests, two must stay together, two must be on
// different nodes, two in different racks, and two prefer nodes of their own rack.
func largeCluster(t testing.TB, mode place.Mode) place.Cluster {
	r := rand.New(rand.NewPCG(7, 11))
	c := place.Cluster{Mode: mode, Memory: place.Memory{ReserveMiB: 1024}}
	for i := range manyNodes {
		c.Nodes = append(c.Nodes, place.Node{
			Name: fmt.Sprintf("n%03d", i), State: place.Online, MemoryMiB: 1 << 20, CPUs: 128,
			Storages: []string{"ceph"},
			Rack:     fmt.Sprintf("r%d", i/rackSize), Site: "s1", Measured: true, UsedCPUs: 20 + 60*r.Float64(),
			UsedMiB: int64(300_000 + r.IntN(400_000)),
		})
	}
	var text strings.Builder
	for i := range manyGuests {
		n := i % manyNodes
		if i%20 == 1 {
			n = (i - 1) % manyNodes // with its partner
		}
		c.Guests = append(c.Guests, place.Guest{
			VMID: model.VMID(1000 + i), Node: c.Nodes[n].Name, HA: true, CPUs: 4,
			MemoryMiB: int64(2048 + 1024*r.IntN(8)),
			UsedCPUs:  r.Float64() * 4, UsedMiB: int64(1024 + r.IntN(6000)), Storages: []string{"ceph"},
		})
		if i%20 == 0 {
			id := func(k int) string { return fmt.Sprintf("vm:%d", 1000+i+k) }
			text.WriteString(keepTogether(fmt.Sprintf("with%d", i), id(0)+","+id(1)))
			text.WriteString(keepApart(fmt.Sprintf("apart%d", i), id(2)+","+id(3)))
			text.WriteString(keepApart(fmt.Sprintf("racks%d", i), id(4)+","+id(5), "domain rack", "strict 0"))
			text.WriteString(nodeAffinity(fmt.Sprintf("near%d", i), id(6)+","+id(7),
				fmt.Sprintf("n%03d:1,n%03d:2", (i+6)%manyNodes, (i+9)%manyNodes)))
		}
	}
	c.Rules = compile(t, c, text.String())
	return c
}

func modes() []place.Mode { return []place.Mode{place.Basic, place.Static, place.Dynamic} }

func TestBigClustersAreEvaluatedAndPlanned(t *testing.T) {
	for _, mode := range modes() {
		c := largeCluster(t, mode)
		if len(place.NewPlanner(c).Evaluate()) == 0 {
			t.Errorf("%s: the evaluation moves no guest", mode)
		}
		plan := place.WhatIf(c, rackOf(c)...)
		if len(plan) < 3000 {
			t.Errorf("%s: %d guests of a rack are placed, want 3000 or more", mode, len(plan))
		}
		for _, pl := range plan {
			if pl.Node == "" {
				t.Fatalf("%s: %s cannot be placed: %s", mode, pl.Request.Name(), place.Explain(pl.Verdicts))
			}
		}
	}
}

func rackOf(c place.Cluster) []string {
	var out []string
	for _, n := range c.Nodes[:rackSize] {
		out = append(out, n.Name)
	}
	return out
}

// inEachMode requires work on a big cluster to take at most limit times as long as encoding its guests as JSON.
func inEachMode(b *testing.B, limit float64, work func(place.Cluster)) {
	for _, mode := range modes() {
		c := largeCluster(b, mode)
		encode := func() {
			if _, err := json.Marshal(c.Guests); err != nil {
				b.Fatal(err)
			}
		}
		b.Run(fmt.Sprint(mode), func(b *testing.B) { testutil.Ratio(b, limit, encode, func() { work(c) }) })
	}
}

func BenchmarkEvaluate(b *testing.B) {
	inEachMode(b, 50, func(c place.Cluster) { place.NewPlanner(c).Evaluate() })
}

func BenchmarkLoseARack(b *testing.B) {
	inEachMode(b, 100, func(c place.Cluster) { place.WhatIf(c, rackOf(c)...) })
}

func BenchmarkLoseARackWithoutSpareCapacity(b *testing.B) {
	c := largeCluster(b, place.Dynamic)
	c.Memory.ReserveMiB = 1 << 20
	lost := rackOf(c)
	for b.Loop() {
		place.WhatIf(c, lost...)
	}
}

func BenchmarkRebalance(b *testing.B) {
	c := largeCluster(b, place.Dynamic)
	p := place.DefaultBalanceParams()
	for _, method := range []place.Method{place.BruteForce, place.TOPSIS} {
		p.Method, p.Threshold, p.Margin = method, 0.001, 0
		b.Run(fmt.Sprint(method), func(b *testing.B) {
			for b.Loop() {
				rebalance(c, p)
			}
		})
	}
}

func BenchmarkFailuresToTolerate(b *testing.B) {
	c := largeCluster(b, place.Dynamic)
	for b.Loop() {
		if got := place.FailuresToTolerate(c, 0); got.Nodes != 1 {
			b.Fatal(got.Nodes, got.Failed, len(got.Unplaced))
		}
	}
}
