package hacontrol_test

import (
	"fmt"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/ha/hacontrol"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
)

func TestViewListsMigrationTargetsOfAReplicatedGuest(t *testing.T) {
	const job, synced = "local: 300-0\n\ttarget n1\n",
		`"source":"n2","target":"n1","sync":1,"volumes":["tank:vm-300-disk-0"]`
	for name, tt := range map[string]struct{ key, value, want string }{
		"synced":       {model.ReplicationPrefix + "300-0", "{" + synced + "}", "[n1] "},
		"no data loss": {state.ReplicationCfgKey, job + "\tmax-loss 0\n", "[n1] "},
		"no job":       {state.ReplicationCfgKey, "", "[] no other node has a replica; use `sauh replication add`"},
		"disabled":     {state.ReplicationCfgKey, job + "\tdisable 1\n", "(job 300-0: the job is disabled)"},
		"not synced":   {model.ReplicationPrefix + "300-0", "{}", "(job 300-0: no sync has completed yet)"},
		"failing": {
			model.ReplicationPrefix + "300-0", "{" + synced + `,"failures":1}`, "`sauh replication run 300-0`",
		},
		"local CD": {
			model.GuestConfigKey("n2", 300), "ide2: own:iso/x.iso,media=cdrom\nvirtio0: " + agenttest.DiskOf300 + "\n",
			"[] a local CD image cannot migrate; eject it with `sauh vm set 300 --set ide2=none,media=cdrom`",
		},
	} {
		t.Run(name, func(t *testing.T) {
			n, _, _ := agenttest.NewFailoverNode(t)
			n.Put(model.GuestConfigKey("n2", 300), "virtio0: "+agenttest.DiskOf300+"\n")
			n.Put(state.HAResourcesKey, "vm: 300\n")
			n.Put(tt.key, tt.value)
			g := hacontrol.Guests(n.Member.Cache.Snapshot(), n.ClusterRecords(), "n2")[0]
			if got := fmt.Sprint(g.ReplicaNodes, " ", g.NoReplica); !strings.Contains(got, tt.want) {
				t.Errorf("got %q, want %q", got, tt.want)
			}
		})
	}
}

func TestAHandoverWithDisksNeverMovesOnlyTheConfiguration(t *testing.T) {
	n := agenttest.NewHANode(t)
	n.Storage("own", "")
	n.Put(model.GuestConfigKey("n1", 100), "ide2: own:iso/x.iso,media=cdrom\nscsi0: "+n.Allocate("own", 100)+"\n")
	rev := n.Put(model.HAStatusPrefix+"vm:100", `{"state":"relocate","node":"n1","target":"n2"}`)
	a := ha.Handover{VMID: 100, From: "n1", To: "n2", StatusRevision: rev, WithDisks: true}
	_, err := n.Member.Worker.Do(t.Context(), a)
	if hacontrol.FailKind(err) != ha.FailOther || err == nil || !strings.Contains(err.Error(), "with CD image") {
		t.Errorf("want a failure that counts, so that the guest starts again: %v", err)
	}
	a.StatusRevision--
	if _, err := n.Member.Worker.Do(t.Context(), a); hacontrol.FailKind(err) != ha.FailConflict {
		t.Errorf("a withdrawn migration: %v", err)
	}
	if n.Get(model.GuestConfigKey("n2", 100)) != "" {
		t.Error("the configuration has moved")
	}
}

func TestGuestStaysRecoverableUntilItsJobHasReversed(t *testing.T) {
	for _, migrating := range []bool{false, true} {
		n, _, _ := agenttest.NewFailoverNode(t)
		n.Delete(model.GuestConfigKey("n2", 300))
		n.Put(model.GuestConfigKey("n1", 300), "virtio0: "+agenttest.DiskOf300+"\n")
		n.Put(state.HAResourcesKey, "vm: 300\n")
		n.Put(model.ReplicationPrefix+"300-0", fmt.Sprintf(`{"source":"n2","target":"n1","migrating":%v}`, migrating))
		g := hacontrol.Guests(n.Member.Cache.Snapshot(), n.ClusterRecords(), "n1")[0]
		if (g.Replicas != nil) != migrating || migrating && len(g.Replicas.Usable) > 0 {
			t.Errorf("migrating %v: %+v", migrating, g.Replicas)
		}
		jobs, _, err := n.Member.Replication.Replications(t.Context())
		if err != nil || (jobs[0].Target == "n2" && jobs[0].IdleReason == "") != migrating {
			t.Errorf("migrating %v: the job is shown as %+v, %v", migrating, jobs, err)
		}
	}
}
