package haadmin_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/testutil"
)

func TestMissingNetworkExcludesNodeOnlyIfItsReportIsCurrent(t *testing.T) {
	const (
		nic     = "net0: virtio=BC:24:11:00:00:01,bridge=lab\n"
		without = `{"boot_id":"b-n2","bridges":["vmbr0"]}`
		vnet    = `{"networks":[{"name":"lab","zone":"z"}]}`
		problem = `{"revision":%d,"problems":{"lab":"no dnsmasq"}}`
	)
	for name, tc := range map[string]struct{ conf, bridges, applied, status, refusal string }{
		"nothing published": {conf: nic},
		"has it":            {conf: nic, bridges: `{"boot_id":"b-n2","bridges":["lab"]}`},
		"lacks it":          {conf: nic, bridges: without, refusal: "n2 has no bridge lab"},
		"earlier boot":      {conf: nic, bridges: `{"boot_id":"old"}`},
		"other version":     {conf: nic, bridges: `{"boot_id":"b-n2","version":"9"}`},
		"unreadable":        {conf: nic, bridges: `{"boot_id":"b-n2","bridges":7}`, applied: "{", status: "%d{"},
		"no bridge":         {conf: "net0: virtio=BC:24:11:00:00:01\n", bridges: without},
		"hook script":       {conf: nic + "hookscript: nas:snippets/bridge.sh\n", bridges: without},
		"pending change":    {conf: strings.Replace(nic, "lab", "vmbr0", 1) + "[PENDING]\n" + nic, bridges: without},
		"outside the zone": {
			conf: nic, applied: `{"networks":[{"name":"lab","zone":"z","nodes":["n1","n3"]}]}`,
			refusal: "n2 is not in zone z of network lab",
		},
		"problem": {
			conf: nic, applied: vnet, status: problem, refusal: "network lab does not work on n2 (no dnsmasq)",
		},
		"release without guest networks": {
			conf: nic, applied: vnet, refusal: "n2 has never reported guest networks",
		},
		"old problem": {conf: nic, applied: vnet, status: strings.Replace(problem, "%d", "%d0", 1)},
	} {
		t.Run(name, func(t *testing.T) {
			n := agenttest.NewAPINode(t, 100)
			n.Put(model.GuestConfigKey("n1", 100), tc.conf)
			// The protection record says which node may run an HA-managed guest.
			n.Put(model.ProtectedPrefix+"100", `{"node":"n1"}`)
			if tc.bridges != "" {
				n.Put(model.HABridgesPrefix+"n2", tc.bridges)
			}
			if tc.applied != "" {
				n.Put(sdn.StatusPrefix+"n3", "{}")
				if revision := n.Put(sdn.AppliedKey, tc.applied); tc.status != "" {
					n.Put(sdn.StatusPrefix+"n2", fmt.Sprintf(tc.status, revision))
				}
			}
			want := "n2"
			if tc.refusal != "" {
				want = "n3"
			}
			plan := testutil.Value(n.Member.Backend.HA.HAWhatIf(t.Context(), []string{"n1"}))(t)
			if len(plan.Moves) != 1 || plan.Moves[0].To != want {
				t.Errorf("got %+v, want a recovery on %s", plan, want)
			}
			verdicts := testutil.Value(n.Member.Backend.HA.HAExplain(t.Context(), "vm:100"))(t).Nodes
			if tc.refusal != "" && !slices.Contains(verdicts, api.HAVerdict{Node: "n2", Reason: tc.refusal}) {
				t.Errorf("the explanation lacks %q: %+v", tc.refusal, verdicts)
			}
		})
	}
}
