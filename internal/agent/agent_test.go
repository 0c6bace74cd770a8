package agent_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"sauh.dev/sauh/internal/agent"
	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ha/guard"
	"sauh.dev/sauh/internal/testutil"
)

// The agent and the guard (the node's self-fencing daemon) each have their own constant for the socket's path.
func TestAgentAndGuardUseSameSocket(t *testing.T) {
	if got := nodeconfig.DefaultPaths().GuardSocket(); got != guard.DefaultSocket {
		t.Errorf("the agent uses %s and the guard %s", got, guard.DefaultSocket)
	}
}

func TestNonMemberShowsGuardStatus(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Agent.Current.Store(nil)
	in, err := n.Agent.Info(t.Context())
	if err != nil || in.Guard.Connected || in.ClusterMember {
		t.Errorf("without a guard: %+v %v", in.Guard, err)
	}
	n.StartGuard().SetGroups()
	in, err = n.Agent.Info(t.Context())
	if err != nil || !in.Guard.Connected {
		t.Errorf("with one: %+v %v", in.Guard, err)
	}
}

// The agent exited while it was deleting the files of its membership.
func TestInterruptedWipeIsCompleted(t *testing.T) {
	a := agenttest.NewAgentAt(t)
	p := a.Opts.Paths
	rest := filepath.Join(p.StoreData(), "member", "snap")
	for _, member := range []bool{true, false} {
		testutil.Must(t, os.MkdirAll(rest, 0o700))
		if member {
			testutil.Must(t, nodeconfig.SaveJSON(p.Membership(), nodeconfig.Membership{Node: model.Node{Name: "n1"}}))
		} else {
			testutil.Must(t, os.Remove(p.Membership()))
		}
		again, err := agent.New(t.Context(), a.Opts)
		testutil.Must(t, err)
		again.Tasks.Stop(errors.New("the test ends"))
		if _, err := os.Stat(rest); member != (err == nil) {
			t.Errorf("a member %t: the store's data: %v", member, err)
		}
	}
}
