package replication_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestEveryNodeShowsThatAJobWaitsForAStoppedGuest(t *testing.T) {
	const (
		scheduled   = "local: 100-0\n\ttarget n3\n"
		synchronous = scheduled + "\tmode sync\n"
		stopped     = `{"boot_id":"b-n2","guests":[100]}`
		inSync      = `{"source":"n2","target":"n3","volumes":["own:100/vm-100-disk-0.raw"],` +
			`"synchronous":{"status":"in-sync"}}`
	)
	for name, tt := range map[string]struct {
		job, idle, record string
		waits             bool
	}{
		"scheduled":       {scheduled, stopped, `{}`, true},
		"HA-managed":      {scheduled, `{"boot_id":"b-n2","managed":[100]}`, `{}`, true},
		"running":         {scheduled, `{"boot_id":"b-n2","guests":[101]}`, `{}`, false},
		"an earlier boot": {scheduled, `{"boot_id":"old","guests":[100]}`, `{}`, false},
		"stale":           {synchronous, stopped, `{}`, false},
		"in sync":         {synchronous, stopped, inSync, false},
	} {
		t.Run(name, func(t *testing.T) {
			n := agenttest.NewAPINode(t)
			n.Storage("own", "\tnodes n2,n3\n")
			n.Put(model.GuestConfigKey("n2", 100), "virtio0: own:100/vm-100-disk-0.raw,size=1G\n")
			n.Put(state.ReplicationCfgKey, tt.job)
			n.Put(model.ReplicationPrefix+"100-0", tt.record)
			n.Put(model.HAIdlePrefix+"n2", tt.idle)
			jobs, _, err := n.Member.Replication.Replications(t.Context())
			testutil.Must(t, err)
			reason := jobs[0].IdleReason
			if strings.Contains(reason, "guest 100 is stopped") != tt.waits || !tt.waits && reason != "" {
				t.Errorf("the job waits because %q", reason)
			}
		})
	}
}
