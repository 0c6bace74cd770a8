package agent

import (
	"strings"

	"sauh.dev/sauh/internal/agent/membership"
	"sauh.dev/sauh/internal/core/model"
)

// mustJoin begins the outcome of a node that a recovery has superseded.
const mustJoin = "must join again"

// notInCluster is the error of a node without a membership. It says how the last one ended, and what to do.
func (a *Agent) notInCluster() error {
	former := a.former()
	advice := "create one with `sauh cluster create NAME`, or join one with `sauh cluster join KEY`"
	if strings.Contains(former, mustJoin) || strings.Contains(former, string(membership.Removed)) {
		advice = "run `sauh cluster key` on a node of that cluster, and `sauh cluster join KEY` here"
	}
	return model.Errorf(model.ErrUnavailable, "this node is not in a cluster%s; %s", former, advice)
}

// alreadyMember is the error for a create or join on a member.
func (m *Member) alreadyMember() error {
	advice := "run `sauh cluster leave` first"
	if len(m.Roster.Nodes()) == 1 {
		advice = "it is the only node, so delete that cluster first with `sauh cluster destroy " + m.Cluster.Name + "`"
	}
	return model.Errorf(model.ErrExists, "this node is already a member of cluster %s as %s; %s", m.Cluster.Name, m.Name, advice)
}
