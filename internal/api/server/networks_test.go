package server_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/core/model"
)

func TestSDNEndpoints(t *testing.T) {
	transcript(t, "sdn", demotest.New(t), `
POST /cluster/sdn/zones zone=z1&type=evpn
POST /cluster/sdn/zones zone=z1&type=simple&dns=powerdns
POST /cluster/sdn/zones zone=z1&type=simple&dhcp=dnsmasq&ipam=pve&nodes=n1,n2
POST /cluster/sdn/zones zone=z1&type=simple
POST /cluster/sdn/vnets vnet=vmbr0&zone=z1
POST /cluster/sdn/vnets vnet=v1&zone=z1&isolate-ports=1
POST /cluster/sdn/vnets vnet=v1&zone=z1&vlanaware=0&alias=First
POST /cluster/sdn/vnets/v1/subnets type=subnet&subnet=10.9.0.0/24&gateway=10.9.1.1
POST /cluster/sdn/vnets/v1/subnets {"type":"subnet","subnet":"10.9.0.0/24","gateway":"10.9.0.1","snat":1,"dhcp-range":["start-address=10.9.0.10,end-address=10.9.0.19","start-address=10.9.0.30,end-address=10.9.0.39"]}
GET /cluster/sdn/vnets/v1/subnets
GET /cluster/sdn/vnets/v1/subnets?pending=1
GET /cluster/sdn/zones?running=1
POST /cluster/sdn/lock
POST /cluster/sdn/lock allow-pending=1
PUT /cluster/sdn
PUT /cluster/sdn lock-token=$UUID
PUT /cluster/sdn/zones/z1 mtu=1400&digest=0123456789012345678901234567890123456789
PUT /cluster/sdn/zones/z1 mtu=1400&delete=nodes
GET /cluster/sdn/zones/z1?pending=1
DELETE /cluster/sdn/zones/z1
DELETE /cluster/sdn/vnets/v1/subnets/z1-10.9.0.0-24
DELETE /cluster/sdn/vnets/v1
GET /cluster/sdn/vnets?pending=1
GET /sauh/sdn/changes
POST /cluster/sdn/rollback
GET /cluster/sdn/vnets/v1
GET /cluster/sdn/vnets/v2
POST /cluster/sdn/vnets/v1/ips zone=z2&ip=10.9.0.5
POST /cluster/sdn/vnets/v1/ips zone=z1&ip=10.9.0.5&mac=bc:24:11:00:00:01
GET /cluster/sdn/ipams
GET /cluster/sdn/ipams/pve/status
GET /cluster/sdn/ipams/netbox/status
DELETE /cluster/sdn/vnets/v1/ips?zone=z1&ip=10.9.0.5&mac=bc:24:11:00:00:02
DELETE /cluster/sdn/vnets/v1/ips?zone=z1&ip=10.9.0.5
GET /cluster/sdn/ipams/pve/status
GET /nodes/n1/sdn/zones
GET /nodes/n1/sdn/zones/z1/content
GET /nodes/n1/network?type=vnet
GET /cluster/resources?type=sdn
POST /sauh/sdn/networks name=office
DELETE /sauh/sdn/networks/v1
GET /sauh/sdn/networks
`)
}

func TestNetworksAndForwardsNeedTheirPermissions(t *testing.T) {
	srv, n := nodeWithUsers(t, "user:joe@pve:1:\ntoken:joe@pve!tk:0:0:\nacl:1:/vms/100:joe@pve:PVEVMAdmin:\n"+
		"acl:1:/vms/101:joe@pve:PVEVMAdmin:\nacl:1:/sdn/zones/localnetwork:joe@pve:PVESDNUser:\n"+
		"acl:1:/sdn/zones/mine/mine:joe@pve:PVESDNUser:\nacl:1:/sdn/zones/admin:joe@pve:PVESDNAdmin:\n"+
		"user:ann@pve:1:\ntoken:ann@pve!tk:0:0:\nacl:1:/:ann@pve:Administrator:\n")
	const ann = "Authorization: PVEAPIToken=ann@pve!tk=" + tokenSecret
	n.Put(model.GuestConfigKey("n1", 100), "net0: virtio=BC:24:11:00:00:01,bridge=mine\n")
	n.Put(model.GuestConfigKey("n1", 101), "net0: virtio=BC:24:11:00:00:02,bridge=theirs\n")
	n.Put(model.GuestConfigKey("n2", 102), "net0: virtio=BC:24:11:00:00:03,bridge=theirs\n")
	for _, line := range []string{
		"POST /sauh/sdn/networks name=mine", "POST /sauh/sdn/networks name=theirs",
		"POST /sauh/sdn/networks name=admin",
		"POST /sauh/sdn/forwards vmid=102&guest-port=22&port=2222",
	} {
		if r := doRequest(t, srv, line, ann); r.status != "200 OK" {
			t.Fatalf("%s: %s", line, r.status)
		}
	}
	const denied, subnets = "403 Permission check failed ", "/cluster/sdn/vnets/admin/subnets/"
	for _, c := range [][2]string{
		{"POST /sauh/sdn/forwards vmid=100&guest-port=22", "200 OK"},
		{"POST /sauh/sdn/forwards vmid=100&guest-port=80&port=80", denied + "(/, Sys.Modify)"},
		{"POST /sauh/sdn/forwards vmid=101&guest-port=22", denied + "(/sdn/zones/theirs/theirs, SDN.Use)"},
		{"POST /sauh/sdn/forwards vmid=102&guest-port=22", denied + "(/vms/102, VM.Config.Network)"},
		{"DELETE /sauh/sdn/forwards/tcp/2222", "500 tcp port 2222 is not forwarded"},
		{"PUT /nodes/n1/qemu/100/config net1=virtio,bridge=mine,tag=5", "400 "},
		{"PUT /nodes/n1/qemu/100/config net1=virtio,bridge=mine", "200 OK"},
		{"PUT /nodes/n1/qemu/100/config net1=virtio,bridge=vmbr0", "200 OK"},
		{"PUT /nodes/n1/qemu/100/config net1=virtio,bridge=theirs", denied + "(/sdn/zones/theirs/theirs, SDN.Use)"},
		{"POST /sauh/sdn/networks name=more", denied + "(/sdn/zones, SDN.Allocate)"},
		{"DELETE /sauh/sdn/networks/mine", denied + "(/sdn/zones/mine, SDN.Allocate)"},
		{"PUT /cluster/sdn/vnets/mine alias=x", denied + "(/sdn/zones/mine/mine, SDN.Allocate)"},
		{"PUT /cluster/sdn/vnets/admin zone=theirs", denied + "(/sdn/zones/theirs, SDN.Allocate)"},
		{"GET /cluster/sdn/vnets/theirs/subnets", denied},
		{"PUT " + subnets + "admin-10.100.2.0-24 nat-allow=192.0.2.0/24", denied + "(/, Sys.Modify)"},
		{"PUT " + subnets + "admin-10.100.2.0-24 snat=0", "200 OK"},
		{"DELETE " + subnets + "theirs-10.100.1.0-24", "500 sdn subnet 'theirs-10.100.1.0-24' does not exist"},
		{"POST /cluster/sdn/vnets/theirs/ips zone=admin&ip=10.100.1.9", "500 sdn vnet 'theirs' does not exist in zone"},
	} {
		if r := doRequest(t, srv, c[0], hostileToken); !strings.HasPrefix(r.status, c[1]) {
			t.Errorf("%s: got %s, want %s", c[0], r.status, c[1])
		}
	}
	for _, path := range []string{
		"/sauh/sdn/networks", "/sauh/sdn/forwards", "/cluster/sdn/vnets", "/cluster/sdn/ipams/pve/status",
		"/nodes/n1/network?type=any_bridge",
	} {
		r := doRequest(t, srv, "GET "+path, hostileToken)
		if !strings.Contains(r.body, "mine") || strings.Contains(r.body, "theirs") {
			t.Errorf("%s: %s", path, r.body)
		}
	}
}
