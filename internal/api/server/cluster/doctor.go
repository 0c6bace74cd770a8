package api

import (
	"context"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/doctor"
)

// Doctor looks at this node.
type Doctor interface {
	// Examine returns within some seconds, whatever hangs.
	Examine(ctx context.Context) doctor.Node
}

// Examination is what is wrong with a node or the cluster.
type Examination struct {
	Findings []doctor.Finding `json:"findings"` // the worst first
	// Nodes is what the nodes saw that were looked at.
	Nodes []doctor.Node `json:"nodes"`
}

// examineTimeout is more than a node takes that has a disk or a neighbour that hangs.
const examineTimeout = 10 * time.Second

func (s *server) doctorRoutes() []route {
	return []route{
		here("GET /sauh/doctor", s.examineAll, text("node")),
		onNode("GET /sauh/nodes/{node}/doctor", func(ctx context.Context, _ *call) (any, error) { return s.examineSelf(ctx) }),
	}
}

func (s *server) examineSelf(ctx context.Context) (Examination, error) {
	return judged(doctor.Facts{Nodes: []doctor.Node{s.b.Doctor.Examine(ctx)}}), nil
}

func judged(f doctor.Facts) Examination {
	f.Now = time.Now()
	return Examination{Findings: append([]doctor.Finding{}, doctor.Judge(f)...), Nodes: append([]doctor.Node{}, f.Nodes...)}
}

// examineAll has all nodes look at themselves, and judges what they saw together: that of two clocks one is wrong no node can tell alone.
// With a node that one alone does, and if it does not answer, this node says what it knows of it.
func (s *server) examineAll(ctx context.Context, c *call) (any, error) {
	node := c.args["node"]
	switch {
	case s.b.Absent != nil && (node == "" || node == localhost):
		return s.examineSelf(ctx)
	case s.b.Absent != nil:
		return nil, s.b.Absent()
	case node == localhost:
		node = s.localName(node)
	}
	st, err := s.b.Cluster.Status(ctx)
	if err != nil {
		return nil, err
	}
	f := doctor.Facts{Cluster: s.clusterFacts(ctx, st)}
	if node != "" {
		other := func(name string) bool { return name != node }
		st.Nodes = slices.DeleteFunc(slices.Clone(st.Nodes), func(n NodeStatus) bool { return other(n.Name) })
		if len(st.Nodes) == 0 {
			return nil, notFoundf("no such cluster node '%s'", node)
		}
		f.Cluster = &doctor.Cluster{Quorate: true, Members: slices.DeleteFunc(f.Cluster.Members, func(m doctor.Member) bool { return other(m.Name) })}
	}
	looked := askAllWithin(ctx, examineTimeout, s, answering(st), func(node string) string { return "/sauh/nodes/" + node + "/doctor" }, s.examineSelf)
	for _, n := range st.Nodes {
		f.Nodes = append(f.Nodes, looked[n.Name].Nodes...)
	}
	return judged(f), nil
}

// clusterFacts is what this node knows of the cluster without asking anybody but for alarms.
func (s *server) clusterFacts(ctx context.Context, st ClusterStatus) *doctor.Cluster {
	c := &doctor.Cluster{Quorate: st.Quorate, Votes: st.ExpectedVotes, Online: st.TotalVotes, Quorum: st.Quorum}
	ha, err := s.haStatus(ctx)
	if err != nil {
		c.Unseen = append(c.Unseen, doctor.Unseen{What: "high availability", Why: err.Error()})
	}
	c.Problems = ha.Problems
	if t := ha.Tolerance; t != nil {
		c.Tolerance = &doctor.Tolerance{Nodes: t.Nodes, Wanted: t.Wanted, More: !t.Exact, Failed: t.Failed}
		for _, l := range t.Lost {
			c.Tolerance.Homeless = append(c.Tolerance.Homeless, l.SID)
		}
	}
	for _, a := range ha.Alarms {
		c.Alarms = append(c.Alarms, a.SID+": "+a.Text)
	}
	of := map[string]HANodeStatus{}
	for _, n := range ha.Nodes {
		of[n.Node] = n
		for _, m := range n.Fencing {
			c.Fencing = append(c.Fencing, doctor.Fencing{Node: m.Node, Method: m.Method, Grade: m.Grade, Reason: m.Reason})
		}
	}
	for _, n := range st.Nodes {
		h := of[n.Name]
		c.Members = append(c.Members, doctor.Member{
			Name: n.Name, Online: n.Online, Silence: time.Duration(h.SilenceMS) * time.Millisecond, Quarantine: h.Quarantine, Version: n.Version, QEMU: n.QEMU,
			Unproven: err == nil && len(h.Fencing) == 0,
		})
	}
	c.Copies = s.copies(ctx, c)
	return c
}

// copies are the replication jobs that do not rest, those that have nothing to do any more, and those that rest on their own target while no other job copies the guest.
func (s *server) copies(ctx context.Context, c *doctor.Cluster) (out []doctor.Copy) {
	all, _, err := s.b.Replications.Replications(ctx)
	if err != nil {
		c.Unseen = append(c.Unseen, doctor.Unseen{What: "the copies on other nodes", Why: err.Error()})
	}
	for _, r := range all {
		copied := func(o Replication) bool { return o.Guest == r.Guest && o.Rests == "" }
		wanted := !r.Needless && r.Values["disable"] != "1" && r.Values["remove_job"] == ""
		if r.Source == r.Target && wanted && !slices.ContainsFunc(all, copied) {
			why := fmt.Sprintf("guest %s is there itself: have another node keep copies by 'sauh replication add %s --to NODE'", r.Guest, r.Guest)
			out = append(out, doctor.Copy{Job: r.ID, From: r.Source, To: r.Target, Failed: why})
			continue
		}
		if r.Rests != "" && !r.Needless {
			continue
		}
		x := doctor.Copy{Job: r.ID, From: r.Source, To: r.Target, Needless: r.Needless, Synced: moment(r.State.Sync), Failed: r.State.Error}
		if !r.Running {
			x.Due = moment(r.Next)
		}
		out = append(out, x)
	}
	return out
}

// moment is zero for 0, which is never.
func moment(unix int64) time.Time {
	if unix == 0 {
		return time.Time{}
	}
	return time.Unix(unix, 0)
}
