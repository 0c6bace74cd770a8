package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/voters"
)

// examineTimeout exceeds the time that a node needs if one of its disks or peers hangs.
const examineTimeout = 10 * time.Second

// probeTimeout is how long a node that looks offline, and usually is, can delay an examination.
const probeTimeout = 2 * time.Second

// Doctor serves the health checks of nodes and of the cluster (`sauh doctor`).
type Doctor struct {
	checks        api.Doctor
	cluster       api.Cluster
	replications  api.Replications
	notifications api.Notifications
	removal       api.Removal
	addresses     api.AddressBook
	notMember     func() error
	members       *rest.Members
	haStatus      func(context.Context) (api.HAStatus, error)
}

// NewDoctor returns the health check handler. notMember is nil on a cluster member, and otherwise explains why this
// node is not one.
func NewDoctor(
	checks api.Doctor,
	cluster api.Cluster,
	replications api.Replications,
	notifications api.Notifications,
	removal api.Removal,
	addresses api.AddressBook,
	notMember func() error,
	members *rest.Members,
	haStatus func(context.Context) (api.HAStatus, error),
) *Doctor {
	return &Doctor{
		checks:        checks,
		cluster:       cluster,
		replications:  replications,
		notifications: notifications,
		removal:       removal,
		addresses:     addresses,
		notMember:     notMember,
		members:       members,
		haStatus:      haStatus,
	}
}

// Routes returns the routes that h serves.
func (h *Doctor) Routes() []rest.Route {
	return []rest.Route{
		rest.Handle("GET /sauh/doctor", h.examineAll, rest.Text("node")),
		rest.OnNode("GET /sauh/nodes/{node}/doctor", func(ctx context.Context, _ *rest.Call) (any, error) {
			return h.examineSelf(ctx)
		}),
	}
}

func (h *Doctor) examineSelf(ctx context.Context) (api.Examination, error) {
	return evaluate(doctor.Facts{Nodes: []doctor.Node{h.checks.Examine(ctx)}}), nil
}

func evaluate(f doctor.Facts) api.Examination {
	f.Now = time.Now()
	return api.Examination{
		Findings: append([]doctor.Finding{}, doctor.Evaluate(f)...),
		Nodes:    append([]doctor.Node{}, f.Nodes...),
	}
}

func (h *Doctor) examineAll(ctx context.Context, c *rest.Call) (any, error) {
	return h.Examine(ctx, c.Args["node"])
}

// Examine collects the observations of all nodes and evaluates them together, because some problems, such as clock
// skew, are invisible to a single node. If node is not "", only that node is examined; if it does not respond, the
// result has what this node knows about it.
func (h *Doctor) Examine(ctx context.Context, node string) (api.Examination, error) {
	switch {
	case h.notMember != nil && (node == "" || node == rest.Localhost):
		return h.examineSelf(ctx)
	case h.notMember != nil:
		return api.Examination{}, h.notMember()
	case node == rest.Localhost:
		node = h.members.LocalName(node)
	}
	st, err := h.cluster.Status(ctx)
	if err != nil {
		return api.Examination{}, err
	}
	f := doctor.Facts{Cluster: h.clusterFacts(ctx, st)}
	if node != "" {
		other := func(name string) bool { return name != node }
		st.Nodes = slices.DeleteFunc(slices.Clone(st.Nodes), func(n api.NodeStatus) bool { return other(n.Name) })
		if len(st.Nodes) == 0 {
			return api.Examination{}, rest.NotFoundf("no such cluster node '%s'", node)
		}
		members := slices.DeleteFunc(f.Cluster.Members, func(m doctor.Member) bool { return other(m.Name) })
		verdicts := slices.DeleteFunc(f.Cluster.Verdicts, func(v doctor.Verdict) bool { return other(v.Node) })
		f.Cluster = &doctor.Cluster{Quorate: st.Quorate, OneNode: true, Members: members, Verdicts: verdicts}
	}
	reports := h.members.QueryAllWithin(ctx, examineTimeout, h.runningNodes(ctx, st), func(node string) string {
		return "/sauh/nodes/" + node + "/doctor"
	}, h.examineSelf)
	for _, n := range st.Nodes {
		f.Nodes = append(f.Nodes, reports[n.Name].Nodes...)
	}
	return evaluate(f), nil
}

// runningNodes returns the nodes that are online, and those that look offline but respond.
func (h *Doctor) runningNodes(ctx context.Context, st api.ClusterStatus) []string {
	var offline []string
	for _, n := range st.Nodes {
		if !n.Online && !n.Lost && n.Name != st.Local {
			offline = append(offline, n.Name)
		}
	}
	responses := h.members.QueryAllWithin(ctx, probeTimeout, offline, func(string) string { return "/version" },
		func(context.Context) (any, error) { return nil, errors.ErrUnsupported })
	return slices.AppendSeq(rest.Reachable(st), maps.Keys(responses))
}

// clusterFacts returns what this node knows about the cluster. It queries other nodes only for their alarms.
func (h *Doctor) clusterFacts(ctx context.Context, st api.ClusterStatus) *doctor.Cluster {
	c := &doctor.Cluster{Quorate: st.Quorate, Votes: st.ExpectedVotes, Online: st.TotalVotes, Quorum: st.Quorum}
	c.Departing = st.Departing
	ha, err := h.haStatus(ctx)
	if err != nil {
		c.Unchecked = append(c.Unchecked, doctor.Unchecked{What: "high availability", Why: err.Error()})
	}
	c.Problems = ha.Problems
	c.Problems = slices.Concat(c.Problems, h.notifications.NotificationStatus().Complaints(), h.orphans(ctx, c),
		addressConflicts(h.addresses.GuestAddresses(ctx)))
	if t := ha.Tolerance; t != nil {
		c.Tolerance = &doctor.Tolerance{Nodes: t.Nodes, Wanted: t.Wanted, More: !t.Exact, Failed: t.Failed}
		for _, l := range t.Lost {
			c.Tolerance.Unplaceable = append(c.Tolerance.Unplaceable, l.SID)
		}
	}
	for _, s := range ha.Services {
		if s.Protection != nil && s.Protection.Fails() {
			c.Verdicts = append(c.Verdicts, s.Protection.Finding())
		}
	}
	for _, a := range ha.Alarms {
		c.Alarms = append(c.Alarms, a.SID+": "+a.Text)
	}
	byNode := map[string]api.HANodeStatus{}
	for _, n := range ha.Nodes {
		byNode[n.Node] = n
		for _, m := range n.Fencing {
			c.Fencing = append(c.Fencing, doctor.Fencing{
				Node: m.Node, Method: m.Method, Grade: m.Grade, Reason: m.Reason,
			})
		}
	}
	for _, n := range st.Nodes {
		h := byNode[n.Name]
		if h.Unseen {
			h.SilenceMS = 0
		}
		c.Members = append(c.Members, doctor.Member{
			Name: n.Name, Online: n.Online, SinceSeen: time.Duration(h.SilenceMS) * time.Millisecond,
			Quarantine: h.Quarantine, Version: n.Version, QEMU: n.QEMU,
			Lost: n.Lost, NoFencing: err == nil && !n.Witness && len(h.Fencing) == 0,
			Local: n.Name == st.Local, AwaitsVote: n.Votes == 0 && !n.Leaving && len(st.Nodes) <= voters.Max,
		})
	}
	jobs, _, err := h.replications.Replications(ctx)
	if err != nil {
		c.Unchecked = append(c.Unchecked, doctor.Unchecked{What: "replicas", Why: err.Error()})
	}
	c.Jobs, c.Replicas = scheduledReplicas(jobs), staleReplicas(jobs)
	return c
}

// addressConflicts reports each address that several running guests have.
func addressConflicts(guests []api.GuestAddresses) (out []doctor.Issue) {
	users := map[string][]string{}
	for _, g := range guests {
		for _, address := range g.Conflicts {
			users[address] = append(users[address], g.VMID.String())
		}
	}
	for _, address := range slices.Sorted(maps.Keys(users)) {
		text := fmt.Sprintf("guests %s use %s", strings.Join(users[address], ", "), address)
		out = append(out, doctor.Issue{Code: doctor.GuestAddressTwice, Text: text})
	}
	return out
}

// orphans reports the guests whose node was removed from the cluster, once for each such node.
func (h *Doctor) orphans(ctx context.Context, c *doctor.Cluster) (out []doctor.Issue) {
	all, err := h.removal.Orphans(ctx)
	if err != nil {
		c.Unchecked = append(c.Unchecked, doctor.Unchecked{What: "orphaned guests", Why: err.Error()})
	}
	counts := map[string]int{}
	for _, g := range all {
		counts[g.Node]++
	}
	for _, node := range slices.Sorted(maps.Keys(counts)) {
		out = append(out, doctor.Issue{
			Code: doctor.GuestsOrphaned, Text: fmt.Sprintf("%d from node %s", counts[node], node),
		})
	}
	return out
}

// scheduledReplicas returns the active scheduled replication jobs, the obsolete jobs, and the jobs that are idle
// because the guest is on their target while no other job replicates it.
func scheduledReplicas(all []api.Replication) (out []doctor.ReplicationJob) {
	for _, r := range all {
		if r.Synchronous() && !r.Obsolete {
			continue
		}
		replicates := func(o api.Replication) bool { return o.Guest == r.Guest && o.IdleReason == "" }
		if r.Source == r.Target && expectsReplica(r) && !slices.ContainsFunc(all, replicates) {
			why := fmt.Sprintf(
				"guest %s is on the target node; replicate it to another node with 'sauh replication add %s --to NODE'",
				r.Guest, r.Guest,
			)
			out = append(out, doctor.ReplicationJob{Job: r.ID, From: r.Source, To: r.Target, Failed: why})
			continue
		}
		if r.IdleReason != "" && !r.Obsolete {
			continue
		}
		x := doctor.ReplicationJob{
			Job: r.ID, From: r.Source, To: r.Target, Obsolete: r.Obsolete, Synced: unixTime(r.State.Sync),
			Failed: r.State.Error,
		}
		if !r.Running {
			x.Due = unixTime(r.Next)
		}
		out = append(out, x)
	}
	return out
}

// expectsReplica reports whether the user expects a job to keep a replica.
func expectsReplica(r api.Replication) bool {
	return !r.Obsolete && r.Values["disable"] != "1" && r.Values["remove_job"] == ""
}

// staleReplicas are the synchronous jobs that should be in sync and are not, even if their guest is stopped.
func staleReplicas(all []api.Replication) (out []doctor.Replica) {
	for _, r := range all {
		s := r.State.Synchronous
		if r.Synchronous() && s.Status != model.SyncInSync && (expectsReplica(r) || s.Paused) {
			out = append(out, doctor.Replica{
				Job: r.ID, From: r.Source, To: r.Target, Status: s.Status, Since: unixTime(s.Since),
				Cause: cmp.Or(r.IdleReason, r.State.Error), Paused: s.Paused,
			})
		}
	}
	return out
}

// unixTime converts Unix seconds to a time; 0, for never, becomes the zero time.
func unixTime(unix int64) time.Time {
	if unix == 0 {
		return time.Time{}
	}
	return time.Unix(unix, 0)
}
