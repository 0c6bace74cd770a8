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

// missingVoters returns the voters among the remaining nodes that are not up, if the others are no majority without
// them. A voter that is leaving counts only while it is not up, because it then cannot give up its vote.
func missingVoters(ctx context.Context, remaining []model.Node, up func(context.Context, string) bool) []model.Node {
	voters := slices.DeleteFunc(slices.Clone(remaining), func(n model.Node) bool { return n.Votes == 0 })
	leaving := slices.ContainsFunc(voters, func(n model.Node) bool { return n.Leaving })
	if len(voters)%2 == 1 && !leaving {
		return nil // any majority of an even number of voters is still one after one of them has gone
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

// checkQuorumWithout refuses to take a node out if the remaining voters would have no quorum. The cluster must have
// quorum now. The voters are asked, because one that has just stopped still counts as online.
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
	return model.Errorf(model.ErrBusy, "%s remains a member, because the cluster would lose quorum without it: the votes "+
		"of other nodes are missing (%s); bring them back online, or remove them with `sauh cluster remove NODE`, then "+
		"try again", node.Name, nodeNames(missing))
}

// leavePatience is how long the steps of a leave may fail for no known reason before [Service.Stalled] reports it.
const leavePatience = 30 * time.Second

// noteStall records why a leave that began at a time does not continue, unless that is likely to pass by itself.
func (m *Service) noteStall(ctx context.Context, began time.Time, cause error) {
	others := slices.DeleteFunc(m.Roster.Nodes(), func(n model.Node) bool { return n.Name == m.Node })
	// The others no longer answer a node whose record is deleted.
	missing := missingVoters(ctx, others, func(_ context.Context, name string) bool { return m.Liveness.Online(name) })
	var err error
	switch {
	case len(missing) > 0 && m.Store.MemberID() != "" && m.Quorate():
		err = model.Errorf(model.ErrBusy, "%s has not left yet and must keep running: the cluster needs its vote while "+
			"other voters are offline (%s); bring them back online, or run `sauh cluster remove NODE` for them on a "+
			"remaining node; %[1]s then leaves by itself", m.Node, nodeNames(missing))
	case time.Since(began) >= leavePatience:
		err = model.Errorf(model.ErrBusy, "%s has not left yet and must keep running: %v; it keeps trying; see `sauh "+
			"cluster status` on another node", m.Node, cause)
	}
	m.stall.Store(&err)
}

// Stalled says what a leave that is under way waits for, or returns nil.
func (m *Service) Stalled() error {
	if err := m.stall.Load(); err != nil {
		return *err
	}
	return nil
}

// Departing returns the names of the store's voters that are not among nodes: they were taken out of the records, and
// still count for the quorum.
func (m *Service) Departing(ctx context.Context, nodes []model.Node) (names []string) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	members, _ := m.Store.Members(ctx) // a node without a vote may get no answer, and then knows of none
	for _, x := range members {
		if !x.Learner && x.Name != "" && !slices.ContainsFunc(nodes, func(n model.Node) bool { return n.Name == x.Name }) {
			names = append(names, x.Name)
		}
	}
	return names
}
