package server_test

import (
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/apitest"
)

func TestFailoverHistoryAndMaintenancePlan(t *testing.T) {
	f := apitest.New()
	f.HA = api.HAStatus{Manager: "n1", Quorate: true, Failovers: apitest.FailoverHistory()}
	transcript(t, "hahistory", f, `
GET /sauh/ha/status
GET /sauh/ha/status?failovers=1
GET /sauh/ha/what-if?nodes=n2&maintenance=1
GET /sauh/ha/what-if?nodes=n9&maintenance=1
`)
}
