package hacontrol_test

import (
	"strconv"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
)

func TestReplicaAgeInViewAdvancesWithLeaseRenewals(t *testing.T) {
	n, _, _ := agenttest.NewFailoverNode(t)
	n.Put(state.HAResourcesKey, "vm: 300\n")
	before := n.Member.Cache.Snapshot().Changed()
	for _, step := range []struct{ seconds, usable int }{{131, 1}, {140, 1}, {200, 0}} {
		n.Put(model.LivePrefix+"n2", `{"boot_id":"b","epoch":3,"seq":`+strconv.Itoa(step.seconds)+`000000}`)
		if got := n.Member.Manager.View().Guests[0].Replicas.Usable; len(got) != step.usable {
			t.Errorf("at %d s of the node's boot, the usable replicas are %+v", step.seconds, got)
		}
	}
	if n.Member.Cache.Snapshot().Changed() != before {
		t.Error("the writes were not taken for renewals")
	}
}
