package server_test

import (
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// newHANode has the online members n2 and n3, the HA resources vm:100 and vm:101, and two rules.
func newHANode(t *testing.T) *demotest.Node {
	n := demotest.New(t)
	n.SetOnline("n2")
	n.SetOnline("n3")
	n.Put(state.HAResourcesKey, "vm: 100\n\tstate started\n\tcomment the shop\n\tmax_restart 3\n\nvm: 101\n")
	n.Put(model.ConfigPrefix+"ha/rules.cfg",
		"node-affinity: shop-near\n\tresources vm:100\n\tnodes n1:2,n2\n\tstrict 1\n"+
			"\tcomment the fast ones\n\nresource-affinity: two-shops\n\tresources vm:100,vm:101\n\taffinity negative\n"+
			"\tdomain rack\n\tstrict 0\n\tweight 50\n")
	return n
}

func TestHAResourceEndpoints(t *testing.T) {
	n := newHANode(t)
	n.Put(model.GuestConfigKey("n1", 103), "memory: 64\n")
	transcript(t, "ha", n, `
GET /cluster/ha
GET /cluster/ha/resources
GET /cluster/ha/resources?type=vm
GET /cluster/ha/resources?type=ct
POST /cluster/ha/resources sid=vm:102&state=stopped&comment=a%20note&max_restart=3&failback=0&after=vm:100:agent
POST /cluster/ha/resources sid=103&state=enabled
POST /cluster/ha/resources sid=vm:100
POST /cluster/ha/resources sid=ct:105
POST /cluster/ha/resources sid=vm:104&type=ct
POST /cluster/ha/resources sid=vm:104&group=fast
POST /cluster/ha/resources sid=vm:104&max_restart=-1&failback=maybe&bogus=1
POST /cluster/ha/resources state=started
POST /cluster/ha/resources sid=vm:104&state=running
GET /cluster/ha/resources/vm:100
GET /cluster/ha/resources/vm%3A100
GET /cluster/ha/resources/vm:199
GET /cluster/ha/resources/bogus
PUT /cluster/ha/resources/vm:100 state=enabled&digest=$DIGEST
PUT /cluster/ha/resources/vm:100 state=stopped&digest=0123456789012345678901234567890123456789
PUT /cluster/ha/resources/vm:100 comment=new&max_relocate=2&auto-rebalance=1
PUT /cluster/ha/resources/vm:100 comment=&delete=max_restart
PUT /cluster/ha/resources/vm:100 delete=bogus
PUT /cluster/ha/resources/vm:100 comment=x&delete=comment
PUT /cluster/ha/resources/vm:100 group=fast
PUT /cluster/ha/resources/vm:199 state=stopped
GET /cluster/ha/resources
DELETE /cluster/ha/resources/vm:100
DELETE /cluster/ha/resources/vm:101?purge=0
DELETE /cluster/ha/resources/vm:199
`)
}

func TestHARuleEndpoints(t *testing.T) {
	n := newHANode(t)
	n.Put(model.ConfigPrefix+"ha/groups.cfg", "group: fast\n\tnodes n1:2,n2\n\trestricted 1\n")
	transcript(t, "harules", n, `
GET /cluster/ha/rules
GET /cluster/ha/rules?type=node-affinity
GET /cluster/ha/rules?resource=vm:101
GET /cluster/ha/rules?type=bogus
GET /cluster/ha/rules/two-shops
GET /cluster/ha/rules/none
POST /cluster/ha/rules rule=apart&type=resource-affinity&resources=vm:100,vm:101&affinity=negative&domain=site&strict=0
POST /cluster/ha/rules rule=shop-near&type=node-affinity&resources=vm:100&nodes=n1
POST /cluster/ha/rules rule=x1&type=node-affinity
GET /cluster/ha/rules/apart
POST /cluster/ha/rules rule=x1&type=group&resources=vm:100
POST /cluster/ha/rules rule=x1&type=resource-affinity&resources=vm:100&weight=1001&domain=rowhouse&strict=maybe
PUT /cluster/ha/rules/shop-near type=node-affinity&nodes=n2&strict=0&digest=$DIGEST
PUT /cluster/ha/rules/shop-near nodes=n2&digest=0123456789012345678901234567890123456789
PUT /cluster/ha/rules/shop-near type=resource-affinity&nodes=n2
PUT /cluster/ha/rules/shop-near delete=comment,strict
PUT /cluster/ha/rules/shop-near delete=bogus
GET /cluster/ha/rules/shop-near
PUT /cluster/ha/rules/none nodes=n2
DELETE /cluster/ha/rules/shop-near
DELETE /cluster/ha/rules/shop-near
GET /cluster/ha/groups
GET /cluster/ha/groups/fast
GET /cluster/ha/groups/none
POST /cluster/ha/groups group=slow&nodes=n1
PUT /cluster/ha/groups/fast nodes=n1
DELETE /cluster/ha/groups/fast
`)
}

func TestHAStatusEndpoints(t *testing.T) {
	n := demotest.New(t)
	n.ShowHAHistory()
	n.SetAlarm("vm:100", "vm:100 runs on n1 and on n2")
	transcript(t, "hastatus", n, `
GET /cluster/ha/status
GET /cluster/ha/status/current
GET /cluster/ha/status/manager_status
GET /sauh/ha/status
GET /sauh/ha/explain/vm:100
GET /sauh/ha/explain/100
GET /sauh/ha/explain/vm:101
GET /sauh/ha/explain/bogus
GET /sauh/ha/what-if?nodes=n2
GET /sauh/ha/what-if?nodes=n2,n3
GET /sauh/ha/what-if?nodes=n9
GET /sauh/ha/what-if
GET /sauh/nodes/n1/ha/alarms
GET /sauh/nodes/n2/ha/alarms
DELETE /sauh/nodes/n1/ha/alarms/vm:100
DELETE /sauh/nodes/n1/ha/alarms/vm:100
GET /sauh/nodes/n1/ha/alarms
`)
}

func TestDisarmedClusterWithoutAManagerIsReported(t *testing.T) {
	n := demotest.New(t)
	n.ShowHAHistory().Change(func(s *api.HAStatus, _ *api.HAPlan) {
		s.Disarm, s.Until, s.Manager, s.Quorate, s.Tolerance, s.Services = "freeze", demotest.Start, "", false, nil, nil
		s.Nodes[0].Mode, s.Nodes[1].State, s.Nodes[2].State = "reboot", "suspect", "left"
	})
	transcript(t, "hadisarmed", n, `
GET /cluster/ha/status/current
GET /cluster/ha/status/manager_status
`)
}

func TestHAControlEndpoints(t *testing.T) {
	n := newHANode(t)
	n.Delete(model.ConfigPrefix + "ha/rules.cfg")
	transcript(t, "hacontrol", n, `
POST /cluster/ha/resources/vm:100/migrate node=n2
POST /cluster/ha/resources/100/relocate node=n2
POST /cluster/ha/resources/vm:199/migrate node=n2
POST /cluster/ha/resources/vm:100/migrate node=n9
POST /cluster/ha/resources/vm:100/migrate
POST /sauh/ha/resources/vm:100/stop timeout=30
POST /sauh/ha/resources/vm:100/stop
POST /sauh/ha/resources/vm:100/stop timeout=-1
POST /sauh/ha/resources/vm:199/stop timeout=0
PUT /sauh/ha/nodes/n2/maintenance
DELETE /sauh/ha/nodes/n2/maintenance
PUT /sauh/ha/nodes/localhost/maintenance
PUT /sauh/ha/nodes/n9/maintenance
POST /cluster/ha/status/disarm-ha resource-mode=freeze
POST /cluster/ha/status/disarm-ha resource-mode=ignore&for=600
POST /cluster/ha/status/disarm-ha
POST /cluster/ha/status/disarm-ha resource-mode=sleep
POST /cluster/ha/status/arm-ha
PUT /sauh/ha/nodes/n2/disarm resource-mode=ignore&for=60
PUT /sauh/ha/nodes/n9/disarm resource-mode=ignore
DELETE /sauh/ha/nodes/n2/disarm
PUT /sauh/ha/nodes/n2/labels rack=r1&site=
PUT /sauh/ha/nodes/n9/labels rack=r1
POST /nodes/n1/status command=reboot
POST /nodes/localhost/status command=shutdown
POST /nodes/n2/status command=shutdown
POST /nodes/n1/status command=explode
POST /nodes/n1/status
`)
}

func TestHAMoveListsComigratedAndBlockingResources(t *testing.T) {
	n := newHANode(t)
	n.Put(state.HAResourcesKey, "vm: 100\n\nvm: 101\n\nvm: 102\n")
	n.Put(model.ConfigPrefix+"ha/rules.cfg",
		"resource-affinity: together\n\tresources vm:100,vm:101\n\taffinity positive\n\n"+
			"resource-affinity: apart\n\tresources vm:100,vm:102\n\taffinity negative\n")
	transcript(t, "hamove", n, `
POST /cluster/ha/resources/vm:100/migrate node=n2
POST /cluster/ha/resources/vm:100/migrate node=n3
`)
}

func TestHAFenceEndpoints(t *testing.T) {
	transcript(t, "hafence", newHANode(t), `
GET /sauh/ha/fence
PUT /sauh/ha/fence config=ipmi:%20n2-old%0A%09node%20n2%0A%09address%20192.0.2.2%0A%09user%20sauh%0A%09password-file%20priv/fence/n2%0A&digest=$DIGEST
PUT /sauh/ha/fence config=&digest=0123456789012345678901234567890123456789
PUT /sauh/ha/fence
GET /sauh/ha/fence/methods
PUT /sauh/ha/fence/secrets/n2 secret=hush
PUT /sauh/ha/fence/methods/n2-bmc type=redfish&node=n2&user=sauh&address=192.0.2.1&password-file=priv/fence/n2&delete=uuid
PUT /sauh/ha/fence/methods/n2-bmc type=redfish&address=192.0.2.1&secret=hush
PUT /sauh/ha/fence/methods/n2-bmc type=apc
PUT /sauh/ha/fence/methods/n2-bmc delete=bogus
PUT /sauh/ha/fence/methods/n2-bmc password=secret
GET /sauh/ha/fence
DELETE /sauh/ha/fence/methods/n2-bmc
DELETE /sauh/ha/fence/methods/n2-old
DELETE /sauh/ha/fence/methods/none
PUT /sauh/ha/fence/secrets/n2
DELETE /sauh/ha/fence/secrets/n2
POST /sauh/ha/fence-test/n2
POST /sauh/ha/fence-test/n2 switch=1
POST /sauh/ha/fence-test/n9
`)
}

func TestOptionEndpoints(t *testing.T) {
	n := demotest.New(t)
	n.Put(state.DatacenterKey,
		"crs: ha=static,ha-rebalance-on-start=1,ha-auto-rebalance=on,ha-auto-rebalance-margin=5\n"+
			"failures-to-tolerate: 1,policy=warn\nha: shutdown_policy=migrate\nkeyboard: de\n")
	transcript(t, "haoptions", n, `
GET /cluster/options
PUT /cluster/options ha=shutdown_policy=freeze&failures-to-tolerate=1&digest=$DIGEST
PUT /cluster/options ha=shutdown_policy=freeze&digest=0123456789012345678901234567890123456789
PUT /cluster/options delete=crs
PUT /cluster/options language=de
PUT /cluster/options delete=language
PUT /cluster/options nonsense=1
GET /cluster/options
`)
}
