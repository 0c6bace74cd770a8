package agent_test

import (
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api/apitest"
	"sauh.dev/sauh/internal/core/model"
)

func TestTheAgentKeepsTheContractOfTheAPI(t *testing.T) {
	apitest.Run(t, func(t *testing.T) apitest.World {
		n, _, _ := agenttest.NewStartNode(t)
		n.Storage("nas", "\tshared 1\n")
		n.Put(model.NodePrefix+"n2", string(state.MustJSON(model.Node{Name: "n2", ID: 2, Votes: 1, Mgmt: "10.0.0.2", Cluster: "10.0.1.2"})))
		demotest.Disconnect(n, "n2")
		n.Put(model.GuestConfigKey("n2", 102), "name: mail\n")
		n.Put(model.CT.ConfigKey("n1", 200), "rootfs: nas:200/vm-200-disk-0.raw,size=1G\n")
		n.Put(state.ReplicationCfgKey, "local: 100-0\n\ttarget n2\n")
		return apitest.World{
			Backend: n.Member.Backend, Own: 100, Container: 200, Other: 102, Free: 999, Storage: "nas", Member: "n2",
			Settle: n.Sync,
		}
	})
}
