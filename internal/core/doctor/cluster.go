package doctor

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/units"
)

// cluster evaluates the cluster's records. checked are the nodes that ran their own checks.
func (f *findings) cluster(c Cluster, checked []Node) {
	for _, a := range c.Alarms {
		f.add("", GuestTwice, "%s", a)
	}
	for _, p := range c.Problems {
		f.add("", p.Code, "%s", p.Text)
	}
	for _, u := range c.Unchecked {
		f.add("", NotChecked, "%s: %s", u.What, u.Why)
	}
	f.votes(c)
	for _, m := range c.Members {
		f.member(m, checked)
	}
	if !c.Quorate {
		f.setRemedy(NodeOff, "Power it on, or repair its network. Without quorum, it cannot be removed and its guests "+
			"cannot be moved; if it will not return, see 'sauh cluster recover --help'.")
		f.setRemedy(NodeLost,
			"Restore quorum first. Then run 'sauh cluster key' here and 'sauh cluster join KEY' on that node.")
	}
	f.fencing(c)
	f.verdicts(c.Verdicts)
	if t := c.Tolerance; t != nil && len(c.Members) > 1 {
		f.tolerance(*t)
	}
	f.versions(c.Members, VersionsDiffer, func(m Member) string { return m.Version })
	f.versions(c.Members, QEMUsDiffer, func(m Member) string { return m.QEMU })
}

func (f *findings) votes(c Cluster) {
	switch {
	case c.OneNode:
	case !c.Quorate:
		f.add("", NoQuorum, "%d of %d votes present, %d required", c.Online, c.Votes, c.Quorum)
	case c.Votes > 1 && c.Online <= c.Quorum:
		f.add("", VotesTight, "%d of %d votes present, %d required", c.Online, c.Votes, c.Quorum)
		if len(c.Members) > 2 {
			f.setRemedy(VotesTight, "Bring offline nodes back online. "+
				"A node that is joining or resynchronizing votes as soon as it has copied the configuration store.")
		}
	}
	for _, name := range c.Departing {
		f.add(name, VoterLeaving, "")
	}
}

// member evaluates one node by its records, and by whether it ran its own checks.
func (f *findings) member(m Member, checked []Node) {
	i := slices.IndexFunc(checked, func(n Node) bool { return n.Name == m.Name })
	switch {
	case m.Lost:
		f.add(m.Name, NodeLost, "")
	case i < 0 && (m.Online || m.Local):
		f.add(m.Name, NodeUnresponsive, "")
	case i < 0 && m.SinceSeen == 0:
		f.add(m.Name, NodeOff, "")
	case i < 0:
		f.add(m.Name, NodeOff, "last seen %s ago", m.SinceSeen.Round(time.Second))
	// the node's own findings say why it has no HA lease or no vote in the store (the cluster's etcd)
	case checked[i].Store != nil:
	case !m.Online && !m.Local:
		f.add(m.Name, NodeNoLease, "")
	case m.AwaitsVote:
		f.add(m.Name, StoreSyncing, "")
	}
	if m.Online && m.Quarantine != "" {
		f.add(m.Name, NodeQuarantined, "%s", m.Quarantine)
	}
}

// fencing evaluates the fence methods. A single-node cluster needs none.
func (f *findings) fencing(c Cluster) {
	for _, m := range c.Fencing {
		switch m.Grade {
		case "worthless": // the method is unusable
			f.add(m.Node, BMCFails, "%s: %s", m.Method, m.Reason)
		case "untried": // its current configuration has had no fence test
			f.add(m.Node, BMCUntested, "%s", m.Method)
		}
	}
	for _, m := range c.Members {
		if m.NoFencing && len(c.Members) > 1 {
			f.add(m.Name, FencingNone, "")
		}
	}
}

// tolerance evaluates failures-to-tolerate. Without that option, the results of `ha check` and the problem VotesTight
// already cover the failure of one node.
func (f *findings) tolerance(t Tolerance) {
	switch {
	case t.More || t.Nodes >= t.Wanted:
	case len(t.Unplaceable) > 0:
		f.add("", NoCapacity, "without %s, no node can take %s", enumerate(t.Failed), enumerate(t.Unplaceable))
	default:
		f.add("", NoCapacity, "tolerated node failures: %d, but failures-to-tolerate is %d", t.Nodes, t.Wanted)
	}
}

func (f *findings) replicationJobs(all []ReplicationJob, now time.Time) {
	for _, c := range all {
		if c.Obsolete {
			f.add(c.From, ReplicationObsolete, "job %s to %s", c.Job, c.To)
			continue
		}
		why := c.Failed
		if why == "" && !c.Due.IsZero() && now.Sub(c.Due) > maxSyncDelay {
			why = "the sync was due at " + formatTime(c.Due)
		}
		if why == "" {
			continue
		}
		last := "never synced"
		if !c.Synced.IsZero() {
			last = "last synced at " + formatTime(c.Synced)
		}
		f.add(c.From, ReplicationLate, "job %s to %s: %s; %s", c.Job, c.To, why, last)
	}
}

func (f *findings) replicas(all []Replica) {
	for _, r := range all {
		code, status, last := ReplicaStale, r.Status, "it has no complete copy yet"
		if r.Paused {
			code = ReplicaPaused
		}
		if r.Cause != "" {
			status += ": " + r.Cause
		}
		if !r.Since.IsZero() {
			last = "last in sync at " + formatTime(r.Since)
		}
		f.add(r.From, code, "job %s to %s is %s; %s", r.Job, r.To, status, last)
	}
}

// setAsideDisks reports the old disks that a node keeps after their guests have failed over to a replica.
func (f *findings) setAsideDisks(n Node) {
	for _, v := range n.SetAside {
		f.add(n.Name, DiskSetAside, "%s (%s, uses %s); 'sauh storage free %[1]s --node %[4]s' deletes it",
			v.ID, units.FormatBytes(v.Size), units.FormatBytes(v.Used), n.Name)
	}
}

func formatTime(t time.Time) string { return t.UTC().Format("2006-01-02 15:04 UTC") }

// versions reports members that have different versions of a component.
func (f *findings) versions(all []Member, c Code, of func(Member) string) {
	by := map[string][]string{}
	for _, m := range all {
		if v := of(m); v != "" {
			by[v] = append(by[v], m.Name)
		}
	}
	if len(by) < 2 {
		return
	}
	var parts []string
	for _, v := range slices.Sorted(maps.Keys(by)) {
		parts = append(parts, v+" on "+enumerate(by[v]))
	}
	f.add("", c, "%s", enumerate(parts))
}

// clocks compares all clocks with the median, using the node that measured the most offsets.
func (f *findings) clocks(nodes []Node) {
	if len(nodes) == 0 {
		return
	}
	observer := slices.MaxFunc(nodes, func(a, b Node) int { return cmp.Compare(len(a.Offsets), len(b.Offsets)) })
	all := append([]Offset{{Node: observer.Name}}, observer.Offsets...)
	slices.SortStableFunc(all, func(a, b Offset) int { return cmp.Compare(a.Ahead, b.Ahead) })
	median := all[(len(all)-1)/2]
	var inSync []string
	skewed := func(o Offset) bool {
		return (o.Ahead - median.Ahead).Abs() > maxClockSkew+o.Uncertainty+median.Uncertainty
	}
	for _, o := range all {
		if !skewed(o) {
			inSync = append(inSync, o.Node)
		}
	}
	slices.Sort(inSync)
	for _, o := range all {
		if d := o.Ahead - median.Ahead; skewed(o) {
			word := "ahead of"
			if d < 0 {
				word = "behind"
			}
			f.add(o.Node, ClocksApart, "the clock of %s is %s %s that of %s",
				o.Node, round(d.Abs()), word, enumerate(inSync))
		}
	}
}

// pair is a problem between two nodes.
type pair struct {
	a, b string
	what string
}

// paths evaluates the connections between nodes. All other nodes see one node's fault, but it is reported once.
func (f *findings) paths(nodes []Node) {
	for _, network := range []string{Management, ClusterNetwork} {
		var down, mtuTooSmall, slow []pair
		for _, n := range nodes {
			for _, p := range n.Paths {
				switch of := (pair{a: n.Name, b: p.To}); {
				case p.Network != network:
				case p.Lost:
					down = append(down, of)
				case p.LargestReply < p.MTU:
					of.what = describeMTULoss(p)
					mtuTooSmall = append(mtuTooSmall, of)
				case p.RoundTrip > slowPath:
					of.what = ": " + round(p.RoundTrip).String() + " round trip"
					slow = append(slow, of)
				}
			}
		}
		f.attribute(PathDown, network, down)
		f.attribute(PathMTU, network, mtuTooSmall)
		f.attribute(PathSlow, network, slow)
	}
}

// describeMTULoss describes which packet sizes pass a path that drops packets of this node's MTU.
func describeMTULoss(p Path) string {
	s := fmt.Sprintf(": packets of %d bytes are dropped", p.MTU)
	if p.LargestReply > 0 {
		s += fmt.Sprintf(", packets of %d bytes arrive", p.LargestReply)
	}
	return s
}

// attribute greedily attributes the pairs to few nodes, starting with the node that is in the most pairs.
func (f *findings) attribute(c Code, network string, pairs []pair) {
	for len(pairs) > 0 {
		others := map[string][]string{}
		link := func(node, other string) {
			if !slices.Contains(others[node], other) {
				others[node] = append(others[node], other)
			}
		}
		for _, p := range pairs {
			link(p.a, p.b)
			link(p.b, p.a)
		}
		names := slices.Sorted(maps.Keys(others))
		worst := slices.MaxFunc(names, func(a, b string) int { return cmp.Compare(len(others[a]), len(others[b])) })
		peers := others[worst]
		slices.Sort(peers)
		what := ""
		pairs = slices.DeleteFunc(pairs, func(p pair) bool {
			in := p.a == worst || p.b == worst
			if in {
				what = cmp.Or(what, p.what)
			}
			return in
		})
		f.add(worst, c, "between %s and %s on the %s network%s", worst, enumerate(peers), network, what)
	}
}
