package hacontrol_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/ha/hacontrol"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/golden"
)

func TestManualHasTimingsOfEachProfile(t *testing.T) {
	var labels []string
	cells := map[string][]string{}
	add := func(label, cell string) {
		if cells[label] == nil {
			labels = append(labels, label)
		}
		cells[label] = append(cells[label], cell)
	}
	seconds := func(d time.Duration) string { return fmt.Sprintf("%g s", d.Seconds()) }
	for _, name := range []string{lease.ProfileDefault, lease.ProfileFast, lease.ProfileSlow} {
		manager := hacontrol.Params(testutil.Value(lease.Profile(name))(t))
		// The timings of the guard, the node's self-fencing daemon.
		guard := testutil.Value(lease.GuardProfile(name))(t)
		freezeWithITCO := "uses `softdog`"
		if p := guard.WithWatchdog(guard.Watchdog, 2*guard.Watchdog); p.Validate() == nil { // one or two countdowns
			freezeWithITCO = seconds(p.Lease - p.FreezeMargin - p.WatchdogSpread)
		}
		add("Renewal interval", seconds(guard.Renew))
		add("The manager queries the node's BMC", seconds(manager.QueryAfter))
		add("The node is `suspect`", seconds(manager.Suspect))
		add("The manager powers the node off through its BMC", seconds(manager.FenceDelay))
		add("The guard freezes the guests, or resets the node", seconds(guard.Lease-guard.FreezeMargin))
		add("The same with an iTCO watchdog", freezeWithITCO)
		add("The lease expires", seconds(guard.Lease))
		add("The manager fences the node without a fence device", seconds(manager.TakeoverDelay))
		add("Watchdog timeout (from the last feeding)", seconds(guard.Watchdog))
		// Watchdog devices count whole seconds.
		add("Longest watchdog timeout that the guard accepts", seconds(guard.LongestWatchdog().Truncate(time.Second)))
	}
	var table strings.Builder
	table.WriteString("| Setting or event (from the last renewal) | `default` | `fast` | `slow` |\n|---|---|---|---|\n")
	for _, label := range labels {
		fmt.Fprintf(&table, "| %s | %s |\n", label, strings.Join(cells[label], " | "))
	}
	golden.CheckSection(t, "../../../../docs/explanation/high-availability.md",
		"go test ./internal/agent/ha/hacontrol -run Manual -update", table.String())
}
