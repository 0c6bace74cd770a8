package server_test

import (
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
)

// fakeFirewallLog takes the place of the kernel's log.
type fakeFirewallLog []firewall.LogEntry

func (p fakeFirewallLog) Packets(id model.VMID) ([]firewall.LogEntry, error) {
	return firewall.EntriesOf(p, id), nil
}

func TestNodeFirewallAndLogEndpoints(t *testing.T) {
	n := demotest.New(t)
	n.Backend.FirewallLog = fakeFirewallLog{
		{Time: time.Unix(10, 0), VMID: 100, Text: "first of 100"},
		{Time: time.Unix(20, 0), Text: "of the node"},
		{Time: time.Unix(30, 0), VMID: 101, Text: "of 101"},
		{Time: time.Unix(40, 0), VMID: 100, Text: "second of 100"},
	}
	transcript(t, "nodefirewall", n, `
GET /cluster/firewall/rules
PUT /cluster/firewall/options policy_in=DROP
POST /cluster/firewall/groups group=web
POST /cluster/firewall/groups/web type=in&action=ACCEPT&iface=vmbr0
POST /cluster/firewall/rules type=group&action=web&iface=vmbr0&enable=1
POST /cluster/firewall/rules type=in&action=ACCEPT&macro=Ping&enable=1
POST /cluster/firewall/rules type=forward&action=DROP
PUT /cluster/firewall/rules/0 comment=monitoring
DELETE /cluster/firewall/rules/1
GET /cluster/firewall/rules
GET /nodes/n1/firewall
GET /nodes/n1/firewall/options
PUT /nodes/localhost/firewall/options enable=0&log_level_in=info
PUT /nodes/n1/firewall/options nosmurfs=1
GET /nodes/n1/firewall/options
POST /nodes/n1/firewall/rules type=in&action=REJECT&proto=tcp&dport=25&iface=bond0.20
POST /nodes/n1/firewall/rules type=in&action=ACCEPT&source=nowhere
GET /nodes/n1/firewall/rules/0
GET /nodes/n1/firewall/log
GET /nodes/n1/firewall/log?since=20&until=30&start=1
GET /nodes/n1/qemu/100/firewall/log
GET /nodes/n1/qemu/100/firewall/log?limit=1
GET /nodes/n1/qemu/999/firewall/log
`)
}
