package server_test

import (
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
)

func TestNodeAddressesChange(t *testing.T) {
	transcript(t, "readdress", demotest.New(t), `
PUT /sauh/nodes/n1/addresses mgmt=10.10.1.21&keep-old=1
PUT /sauh/cluster/addresses node=n2&mgmt=10.8.1.2&cluster=10.8.2.2
PUT /sauh/cluster/addresses mgmt=10.8.1.2
`)
}
