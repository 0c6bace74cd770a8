// Package voters decides which nodes are the voting members of the store's etcd cluster.
//
// Every node without a vote runs [Decide] for itself and acts on the result, so there is no coordinator to elect.
// Invariants: a decision removes a voter that is online only if all [Max] voters are online, and in an unchanging
// cluster the decisions reach a stable state.
package voters

import (
	"cmp"
	"slices"
)

// Max is the largest number of voters. Five tolerate two failures; more would only slow down every write.
const Max = 5

// Node is a node of the cluster as the deciding node sees it.
type Node struct {
	Name       string
	ID         int
	Site, Rack string
	Witness    bool
	// Member means that the node has an etcd member, and Learner that this member has no vote yet.
	Member, Learner bool
	Leader          bool
	Online          bool
	// Lost means that the node has been offline for long enough to be replaced, and can continue without a vote when it
	// returns.
	Lost bool
	// Ineligible means that the node is joining or leaving, and takes no vote.
	Ineligible bool
}

// Decision tells a node to take a vote.
type Decision struct {
	// Remove are the nodes whose members must be removed first.
	Remove []string
	// Swap means that Remove includes a working voter, which is less suitable than this node.
	Swap bool
	// Rank is the number of nodes that are more suitable, and that should therefore act before this one.
	Rank int
}

// Decide returns what self must do to become a voter; ok is false if it should not.
func Decide(self string, nodes []Node) (d Decision, ok bool) {
	var kept, spare []Node
	for _, n := range nodes {
		switch {
		case !n.Member && n.Online && !n.Ineligible:
			spare = append(spare, n)
		case !n.Member:
		case n.Lost:
			d.Remove = append(d.Remove, n.Name)
		case !n.Online && !n.Learner:
			return Decision{}, false // the store adds no member while a voter is unreachable
		default:
			kept = append(kept, n)
		}
	}
	i := slices.IndexFunc(spare, func(n Node) bool { return n.Name == self })
	if i < 0 {
		return Decision{}, false
	}
	me := spare[i]
	if len(kept) >= Max {
		out, found := leastSuitable(me, kept)
		if !found {
			return Decision{}, false
		}
		d.Remove, d.Swap = append(d.Remove, kept[out].Name), true
		kept = slices.Delete(kept, out, out+1)
	}
	for _, n := range spare {
		if cmp.Or(costOf(n, kept).compare(costOf(me, kept)), cmp.Compare(n.ID, me.ID)) < 0 {
			d.Rank++
		}
	}
	return d, true
}

// leastSuitable returns the index of the voter that the candidate should replace. The leader stays, because replacing
// it would cause an election.
func leastSuitable(candidate Node, voters []Node) (index int, found bool) {
	if slices.ContainsFunc(voters, func(n Node) bool { return n.Learner }) {
		return 0, false
	}
	var worst cost
	for i, v := range voters {
		rest := slices.Delete(slices.Clone(voters), i, i+1)
		c := costOf(v, rest)
		if v.Leader || costOf(candidate, rest).compare(c) >= 0 {
			continue
		}
		if !found || cmp.Or(c.compare(worst), cmp.Compare(v.ID, voters[index].ID)) > 0 {
			index, found, worst = i, true, c
		}
	}
	return index, found
}

// cost orders nodes by their suitability as a voter: witnesses first, then those that share their site, and then their
// rack, with the fewest other voters.
type cost [3]int

func (c cost) compare(other cost) int { return slices.Compare(c[:], other[:]) }

func costOf(n Node, others []Node) cost {
	var c cost
	if !n.Witness {
		c[0] = 1
	}
	for _, o := range others {
		if o.Site == n.Site {
			c[1]++
			if o.Rack == n.Rack {
				c[2]++
			}
		}
	}
	return c
}
