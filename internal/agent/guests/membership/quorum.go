package membership

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// probeTimeout is how long a voter has to show that it is running.
const probeTimeout = 5 * time.Second

// missingVoters returns the etcd voters among the remaining nodes that are not up, if the others do not form a majority
// without them. A voter that is leaving counts only while it is not up, because it then cannot give up its vote. A
// Suspended one, whose etcd member is stopped for lack of disk space, is never up.
func missingVoters(ctx context.Context, remaining []model.Node, up func(context.Context, string) bool) []model.Node {
	voters := slices.DeleteFunc(slices.Clone(remaining), func(n model.Node) bool { return n.Votes == 0 })
	leaving := slices.ContainsFunc(voters, func(n model.Node) bool { return n.Leaving })
	if len(voters)%2 == 1 && !leaving {
		return nil // one voter leaves an even number of them, and what remains of their majority is still a majority
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var wg sync.WaitGroup
	var staying atomic.Int32
	answered := make([]bool, len(voters))
	for i, n := range voters {
		wg.Go(func() {
			answered[i] = !n.Suspended && up(ctx, n.Name)
			if answered[i] && !n.Leaving && int(staying.Add(1)) > len(voters)/2 {
				cancel()
			}
		})
	}
	wg.Wait()
	var missing []model.Node
	for i, n := range voters {
		if !answered[i] {
			missing = append(missing, n)
		}
	}
	if int(staying.Load()) > len(missing) {
		return nil
	}
	return missing
}

// checkQuorumWithout refuses to remove a node if the remaining voters would have no quorum. The cluster must have
// quorum now. The voters are contacted, because one that has just stopped still counts as online.
func (m *Service) checkQuorumWithout(ctx context.Context, node model.Node, remaining []model.Node) error {
	if node.Votes == 0 {
		return nil
	}
	missing := missingVoters(ctx, remaining, func(ctx context.Context, name string) bool {
		return name == m.Node || m.Responds(ctx, name)
	})
	if len(missing) == 0 {
		return nil
	}
	return model.Errorf(model.ErrBusy, "%s remains a member, because the cluster would lose quorum without it: "+
		"the votes of other nodes are missing (%s); bring them back online, "+
		"or remove them with `sauh cluster remove NODE`, then try again", node.Name, nodeNames(missing))
}

// stallReportDelay is how long a leave may fail for an unknown reason before [Service.Stalled] reports it.
const stallReportDelay = 30 * time.Second

// recordStall records why a leave is not progressing, unless the cause is likely to be transient.
func (m *Service) recordStall(ctx context.Context, began time.Time, cause error) {
	others := slices.DeleteFunc(m.Roster.Nodes(), func(n model.Node) bool { return n.Name == m.Node })
	// Use the liveness records, because the other nodes no longer respond to a node whose record is deleted.
	missing := missingVoters(ctx, others, func(_ context.Context, name string) bool { return m.Liveness.Online(name) })
	var err error
	switch {
	case len(missing) > 0 && m.Store.MemberID() != "" && m.Quorate():
		err = model.Errorf(model.ErrBusy, "%s has not left yet and must keep running: the cluster needs its vote "+
			"while other voters are offline (%s); bring them back online, or run `sauh cluster remove NODE` for them "+
			"on a remaining node; %[1]s then leaves by itself", m.Node, nodeNames(missing))
	case time.Since(began) >= stallReportDelay:
		err = model.Errorf(model.ErrBusy, "%s has not left yet and must keep running: %v; it keeps trying; see `sauh "+
			"cluster status` on another node", m.Node, cause)
	}
	m.stall.Store(&err)
}

// Stalled returns the reason why a leave in progress is blocked, or nil.
func (m *Service) Stalled() error {
	if err := m.stall.Load(); err != nil {
		return *err
	}
	return nil
}

// Departing returns the names of the store's voters that are not in nodes. Their records are deleted, but they still
// count for quorum.
func (m *Service) Departing(ctx context.Context, nodes []model.Node) (names []string) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	members, _ := m.Store.Members(ctx) // a node without a vote may get no response, and then reports none
	for _, x := range members {
		if !x.Learner && x.Name != "" &&
			!slices.ContainsFunc(nodes, func(n model.Node) bool { return n.Name == x.Name }) {
			names = append(names, x.Name)
		}
	}
	return names
}
