package agent_test

import (
	"crypto/tls"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api/apitest"
	"sauh.dev/sauh/internal/core/model"
)

func TestTheAgentKeepsTheContractOfTheAPI(t *testing.T) {
	apitest.Run(t, func(t *testing.T) apitest.World {
		n, _, _ := agenttest.NewStartNode(t)
		n.Member.Backend.Peers.(*peer.Client).TLS = &tls.Config{MinVersion: tls.VersionTLS13}
		n.Storage("nas", "\tshared 1\n")
		n.Put(model.NodePrefix+"n2", string(state.MustJSON(model.Node{Name: "n2", ID: 2, Votes: 1, Mgmt: "10.0.0.2", Cluster: "10.0.1.2"})))
		n.Put(model.GuestConfigKey("n2", 102), "name: mail\n")
		return apitest.World{Backend: n.Member.Backend, Own: 100, Other: 102, Free: 999, Storage: "nas", Member: "n2", Settle: n.Sync}
	})
}
