package voters

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// cluster builds nodes n1, n2, … from words of letters: v voter, l learner, L leader, o offline, x lost, w witness, u
// ineligible, and a digit for the rack.
func cluster(words string) (nodes []Node) {
	for i, w := range strings.Fields(words) {
		has := func(letters string) bool { return strings.ContainsAny(w, letters) }
		nodes = append(nodes, Node{
			Name: fmt.Sprint("n", i+1), ID: i + 1, Rack: strings.Trim(w, "vlLoxwu-"), Witness: has("w"),
			Member:  has("vlL"),
			Learner: has("l"), Leader: has("L"), Online: !has("ox"), Lost: has("x"), Ineligible: has("u"),
		})
	}
	return nodes
}

func TestDecide(t *testing.T) {
	for _, c := range []struct {
		name, nodes, self string
		want              *Decision
	}{
		{"all voter seats are filled", "L v v v v - -", "n6", nil},
		{"a voter decides nothing", "L v v -", "n2", nil},
		{"a free voter seat", "L v v v - -", "n5", &Decision{}},
		{"the lower ID goes first", "L v v v - -", "n6", &Decision{Rank: 1}},
		{"offline and leaving nodes do not compete", "L v v v o u -", "n7", &Decision{}},
		{"a voter that may return keeps its vote", "L v v v vo -", "n6", nil},
		{"a lost voter is replaced", "L v v v vx -", "n6", &Decision{Remove: []string{"n5"}}},
		{
			"all lost voters are removed, or none could be added", "L v v vx vx -", "n6",
			&Decision{Remove: []string{"n4", "n5"}},
		},
		{"nothing is removed while another voter is unreachable", "L v v vo vx -", "n6", nil},
		{"a lost learner frees its seat", "L v v v lx -", "n6", &Decision{Remove: []string{"n5"}}},
		{"a learner holds its seat", "L v v v l w", "n6", nil},
		{"a witness replaces the last voter", "L v v v v w", "n6", &Decision{Remove: []string{"n5"}, Swap: true}},
		{"the leader is not swapped", "v v v v L w", "n6", &Decision{Remove: []string{"n4"}, Swap: true}},
		{"an empty rack gets a voter", "L1 v1 v1 v2 v2 -3", "n6", &Decision{Remove: []string{"n3"}, Swap: true}},
		{"an even spread stays", "L1 v1 v2 v2 v3 -3", "n6", nil},
		{"the rack with fewer voters goes first", "L1 v1 v2 v2 -1 -3", "n5", &Decision{Rank: 1}},
	} {
		var got *Decision
		if d, ok := Decide(c.self, cluster(c.nodes)); ok {
			got = &d
		}
		if diff := cmp.Diff(c.want, got); diff != "" {
			t.Errorf("%s: %s", c.name, diff)
		}
	}
}

func TestDecisionsConvergeWithAllVoterSeatsFilled(t *testing.T) {
	for seed := range uint64(500) {
		rng := rand.New(rand.NewPCG(seed, 0))
		nodes := cluster("L v v v v" + strings.Repeat(" -", rng.IntN(8)))
		online := len(nodes)
		for i := range nodes {
			n := &nodes[i]
			n.Site, n.Rack, n.Witness = fmt.Sprint(rng.IntN(2)), fmt.Sprint(rng.IntN(3)), rng.IntN(12) == 0
			if i > 2 && rng.IntN(4) == 0 {
				n.Online, n.Lost = false, true
				online--
			}
		}
		for step := 0; takeOne(nodes); step++ {
			if step > 30 {
				t.Fatalf("seed %d: the voters keep changing: %+v", seed, nodes)
			}
		}
		members, working := 0, 0
		for _, n := range nodes {
			if n.Member {
				members++
			}
			if n.Member && n.Online {
				working++
			}
		}
		if members > Max || working != min(online, Max) {
			t.Fatalf("seed %d: %d members, %d of them among the %d online nodes", seed, members, working, online)
		}
	}
}

// takeOne executes the decision with the lowest rank.
func takeOne(nodes []Node) bool {
	candidate, best := -1, Decision{}
	for i, n := range nodes {
		if d, ok := Decide(n.Name, nodes); ok && (candidate < 0 || d.Rank < best.Rank) {
			candidate, best = i, d
		}
	}
	for i := range nodes {
		nodes[i].Member = i == candidate || nodes[i].Member && !slices.Contains(best.Remove, nodes[i].Name)
	}
	return candidate >= 0
}
