package clustertest_test

import (
	"fmt"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest/clustertest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// A simulated live migration copies for 61 ms, and then switches over in 7 ms.
func TestHAManagedVMSurvivesAPowerLossAtAnyPointOfItsMigration(t *testing.T) {
	powerLossTimes := []time.Duration{1, 30, 63, 67, 69, 200}
	for _, l := range []layout{onShared, synchronous} {
		for _, victim := range []string{"n1", "n2"} {
			for _, after := range powerLossTimes {
				t.Run(fmt.Sprintf("%s/%s after %d ms", l, victim, after), func(t *testing.T) {
					t.Parallel()
					withVM(t, l, func(t *testing.T, c *clustertest.Cluster, g *guest) {
						testutil.Must(t, g.enableHA())
						c.Wait(2 * time.Second)
						_, err := g.node().API().Guests.Migrate(g.ctx(), g.id, api.MigrateRequest{
							Target: "n2", Online: true,
						})
						testutil.Must(t, err)
						c.Wait(after * time.Millisecond)
						if migrating := c.Get(model.IntentPrefix+"100") != ""; after < 61 && !migrating {
							t.Fatal("no migration is in progress")
						}
						c.Node(victim).PowerOff()
						c.Wait(stayDownPeriod)
						if !c.Await(recoveryLimit, func() bool { return g.runsOn() != "" }) {
							t.Error("the guest stays down")
						}
					})
				})
			}
		}
	}
}
