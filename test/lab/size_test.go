//go:build lab

package labtest

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/voting"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/voters"
	"sauh.dev/sauh/internal/lab"
)

// openWithNodes gives the test a healthy cluster of n nodes with an HA profile.
func openWithNodes(t *testing.T, n int, profile string) *testLab {
	t.Helper()
	r := fresh(t, "size", n)
	r.profile = profile
	r.BuildCluster()
	r.AwaitHealthy()
	return r
}

// voters returns the voting etcd members, as node sees them.
func (r *testLab) voters(node string) (names []string) {
	for _, n := range r.Cluster(node).Nodes {
		if n.Votes > 0 {
			names = append(names, n.Name)
		}
	}
	return names
}

func TestThirtyTwoNodesSurviveTheLossOfAVoterAndOfANonVoter(t *testing.T) {
	// With the default profile, the idle nodes take more than one slow core. On two cores, the last joins can then
	// starve the guards (the self-fencing daemons that feed the watchdogs), so that the nodes are reset.
	exclusive(t)
	r := openWithNodes(t, lab.MaxNodes, "slow")
	if got := r.voters("n32"); !slices.Equal(got, r.names[:voters.Max]) {
		t.Fatalf("the voters are %v, want the first five nodes", got)
	}
	st := r.Cluster("n32")
	if st.ExpectedVotes != 5 || st.TotalVotes != 5 || st.Quorum != 3 {
		t.Errorf("a non-voter reports %d of %d votes and a quorum of %d", st.TotalVotes, st.ExpectedVotes, st.Quorum)
	}

	t.Log("a guest migrates between non-voters, and is recovered when its node loses power")
	g := r.Guest(100).On("n31").On("n32").WithHA()
	failover(r, g, "n32")

	t.Log("a voter loses power; its guest is recovered, and a non-voter takes its vote")
	g.On("n3").WithHA()
	l := g.StartWriteVerifier()
	since := r.PowerOff("n3")
	g.MustStartElsewhere("n3", since)
	l.MustProgress(waitTimeout)
	r.Eventually("n6 has the vote of n3", voting.ReplaceLeases*r.leaseTime()+3*time.Minute, func() error {
		if got := r.voters("n20"); !slices.Equal(got, []string{"n1", "n2", "n4", "n5", "n6"}) {
			return fmt.Errorf("the voters are %v", got)
		}
		return nil
	})
	r.PowerOn("n3")
	r.AwaitHealthy()
	r.Must("n3", "vm create 101 --memory 32")
	l.MustBeIntact()

	// The promoted voter counts towards quorum, so two more voters can fail.
	r.PowerOff("n4")
	r.PowerOff("n5")
	r.Eventually("a non-voter writes with three of five voters", waitTimeout, func() error {
		_, err := r.API("n3").ClusterKey(r.ctx(waitTimeout), time.Minute)
		return err
	})
	for _, n := range r.Cluster("n1").Nodes {
		if n.Epoch != epochOf(st, n.Name) && !slices.Contains([]string{"n3", "n4", "n5", "n32"}, n.Name) {
			t.Errorf("%s was fenced although it never failed", n.Name)
		}
	}
}

// epochOf returns a node's epoch, which counts how often it was fenced.
func epochOf(st api.ClusterStatus, node string) uint64 {
	return st.Nodes[slices.IndexFunc(st.Nodes, func(n api.NodeStatus) bool { return n.Name == node })].Epoch
}

func TestANonVoterRestartsWithoutQuorumLeavesAndIsRemoved(t *testing.T) {
	r := openWithNodes(t, 8, "default")
	r.Must("n6", "vm create 100 --memory 32 --name kept")
	r.Must("n8", "cluster leave --yes")
	r.mustBeStandalone("n8")
	r.PowerOff("n7")
	r.Eventually("n7 is removed", waitTimeout, func() error { return r.API("n6").RemoveNode(r.ctx(waitTimeout), "n7") })
	r.PowerOn("n7")
	r.AwaitAgents("n7")
	r.Eventually("n7 learns that it was removed", waitTimeout, func() error {
		if _, err := r.API("n7").ClusterStatus(r.ctx(waitTimeout)); err == nil ||
			!strings.Contains(err.Error(), "was removed") {
			return fmt.Errorf("its status: %w", err)
		}
		return nil
	})
	r.names = r.names[:6]

	r.Eventually("n6 has saved the guest", waitTimeout, func() error {
		return r.Exec(r.ctx(waitTimeout), "n6", "zgrep", "-q", "name: kept", "/var/lib/sauh/etcd/cache").Run()
	})
	for _, n := range r.names {
		r.PowerOff(n)
	}
	r.PowerOn("n6")
	r.Eventually("n6 shows its configuration without quorum", waitTimeout, func() error {
		if out := r.Sauh("n6", "vm config 100"); !strings.Contains(out.out, "kept") {
			return fmt.Errorf("%v", out)
		}
		return nil
	})
	r.Refused("n6", "vm create 101", "quorum")
	for _, n := range r.names[:5] {
		r.PowerOn(n)
	}
	r.AwaitHealthy()

	r.Must("n2", "cluster leave --yes")
	r.Eventually("n6 takes the free vote", waitTimeout, func() error {
		if got := r.voters("n1"); !slices.Equal(got, []string{"n1", "n3", "n4", "n5", "n6"}) {
			return fmt.Errorf("the voters are %v", got)
		}
		return nil
	})
	r.Must("n6", "vm set 100 --name changed")
}

func TestNonVoterSurvivesNetworkFailuresAndIsFencedWhenIsolated(t *testing.T) {
	r := openWithNodes(t, 6, "default")
	epoch := r.epoch("n6")
	awaitPaths := func(perConnection int) {
		t.Helper()
		r.Eventually(fmt.Sprintf("each connection of n6 to another agent has %d paths",
			perConnection), waitTimeout, func() error {
			out, err := r.Exec(r.ctx(waitTimeout), "n6", "ss", "-HtnM", "state", "established",
				"dport = :8006").Output()
			connections := strings.Count(string(out), "mptcp ")
			if paths := strings.Count(string(out), "\n") - connections; err != nil || connections == 0 ||
				paths != perConnection*connections {
				return errors.Join(err, fmt.Errorf("its connections are\n%s", out))
			}
			return nil
		})
	}
	for _, network := range []lab.Network{lab.Cluster, lab.Mgmt} {
		awaitPaths(2)
		r.UnplugNetwork("n6", network)
		r.Throughout(lease.DefaultParams().TakeoverDelay(), "n6 keeps its lease with one network", func() error {
			in, err := r.API("n6").NodeInfo(r.ctx(waitTimeout), "n6")
			if err == nil && in.Guard.LeaseMS <= 0 {
				err = fmt.Errorf("guard %+v", in.Guard)
			}
			return err
		})
		awaitPaths(1)
		r.Plug("n6")
		r.AwaitHealthy()
	}
	awaitPaths(2)

	g := r.Guest(100).On("n6").WithHA()
	before, since, l := g.QEMU(), time.Now(), g.StartWriteVerifier()
	for _, n := range r.names {
		r.Unplug(n)
	}
	r.Eventually("the guest is paused", waitTimeout, func() error {
		if frozen, err := g.cgroup("n6").Frozen(); err != nil || !frozen {
			return fmt.Errorf("frozen %v: %w", frozen, err)
		}
		return nil
	})
	for _, n := range slices.Backward(r.names) {
		r.Plug(n)
	}
	r.AwaitHealthy()
	l.MustProgress(waitTimeout)
	if ps := g.Processes(since); len(ps) != 1 || ps[0].pid != before.pid || r.epoch("n6") != epoch {
		t.Fatalf("the guest's process changed from %v to %v; epoch %d, previously %d", before, ps, r.epoch("n6"), epoch)
	}

	since = r.Unplug("n6")
	g.MustStartElsewhere("n6", since)
	l.MustProgress(waitTimeout)
	r.Plug("n6")
	r.AwaitHealthy()
	g.MustHaveRecoveredOnce(since, before)
	l.MustBeIntact()
}
