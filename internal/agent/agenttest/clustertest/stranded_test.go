package clustertest_test

import (
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest/clustertest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestGuestOnUnmountedShareRunsButIsReportedUnprotected(t *testing.T) {
	machine := clustertest.Machine{MemoryMiB: 16384, Bridges: []string{"vmbr0"}}
	clustertest.Run(t, []clustertest.Machine{machine, machine, machine}, func(c *clustertest.Cluster) {
		g := &guest{c: c, id: 100, kind: model.VM, layout: onLocal}
		g.create(c.Node("n1"), 64, "raw")
		// Each node has its own directory for a storage that should be a share.
		c.Put(state.StorageCfgKey, strings.Replace(c.Get(state.StorageCfgKey), "/loc\n", "/loc\n\tshared 1\n", 1))
		dir := c.Node("n1").Dir(local)
		c.Put("storage-mount/"+local, string(state.MustJSON(map[string]string{"path": dir, "mount": dir})))
		c.Put(state.HAResourcesKey, "vm: 100\n")
		c.Wait(time.Minute)

		check := testutil.Value(c.Node("n2").API().HA.HACheck(g.ctx(), true))(c.T)
		if p := check.Guests[0]; g.runsOn() != "n1" || p.Verdict != api.HAUnprotected {
			c.T.Errorf("it runs on %q, with the verdict %+v", g.runsOn(), p)
		}
	})
}
