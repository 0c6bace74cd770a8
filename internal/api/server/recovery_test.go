package server_test

import (
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
)

func TestRecoveryEndpoints(t *testing.T) {
	transcript(t, "recovery", demotest.New(t), `
GET /sauh/cluster/snapshots
POST /sauh/cluster/backup snapshot=20260102T030405Z
GET /sauh/cluster/recover?survivors=n2
POST /sauh/cluster/recover survivors=n2
POST /sauh/cluster/recover clustername=demo&survivors=n2
POST /sauh/cluster/restore?dry-run=1&nodename=n2 content`)
}
