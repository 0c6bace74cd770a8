package agent_test

import (
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/cluster/store/etcd"
)

func TestMain(m *testing.M) {
	etcd.TunePeers()
	agenttest.Main(m)
}
