package server

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/access"
)

// decidedByHandlers are open to all authenticated users: they reveal nothing privileged, or check privileges
// themselves.
const decidedByHandlers = `GET /version
GET /cluster
GET /cluster/tasks
GET /cluster/log
GET /cluster/mapping
GET /cluster/metrics
GET /nodes/{node}
GET /nodes/{node}/apt
GET /nodes/{node}/ceph/cfg
GET /nodes/{node}/certificates
GET /cluster/mapping/dir
GET /cluster/mapping/pci
GET /cluster/mapping/usb
GET /cluster/nextid
GET /cluster/ha/status
GET /cluster/replication
GET /cluster/replication/{id}
GET /cluster/resources
GET /nodes
GET /nodes/{node}/qemu
GET /nodes/{node}/replication
GET /nodes/{node}/replication/{id}
GET /nodes/{node}/replication/{id}/status
GET /nodes/{node}/replication/{id}/log
GET /nodes/{node}/storage
GET /nodes/{node}/tasks
GET /nodes/{node}/tasks/{upid}/status
GET /nodes/{node}/tasks/{upid}/log
DELETE /nodes/{node}/tasks/{upid}
GET /storage
GET /sauh/audit
GET /sauh/coverage
GET /sauh/events
GET /sauh/guests
GET /sauh/tasks
GET /sauh/nodes/{node}/tasks
GET /sauh/nodes/{node}/tasks/{upid}
DELETE /sauh/token
GET /sauh/session
GET /sauh/session/permissions
GET /pools
GET /access
GET /access/acl
GET /access/groups
GET /access/permissions
GET /access/roles
GET /access/roles/{roleid}
GET /access/tfa
GET /access/users
GET /nodes/{node}/version
GET /nodes/{node}/network
GET /nodes/{node}/certificates/info
GET /nodes/{node}/subscription
GET /nodes/{node}/lxc
GET /nodes/{node}/aplinfo
GET /sauh/images
POST /sauh/nodes/{node}/images/pull
GET /nodes/{node}/sdn/zones
GET /cluster/firewall
GET /cluster/firewall/groups
GET /cluster/firewall/macros
GET /nodes/{node}/firewall
GET /nodes/{node}/qemu/{vmid}/firewall
GET /nodes/{node}/lxc/{vmid}/firewall
GET /cluster/sdn/controllers
GET /cluster/sdn/dns
GET /cluster/sdn/ipams
GET /cluster/sdn/vnets
GET /cluster/sdn/vnets/{vnet}
GET /cluster/sdn/vnets/{vnet}/subnets
GET /cluster/sdn/zones
GET /nodes/{node}/sdn
GET /cluster/sdn/ipams/{ipam}/status
PUT /cluster/sdn/vnets/{vnet}
DELETE /cluster/sdn/vnets/{vnet}
POST /cluster/sdn/vnets/{vnet}/subnets
GET /cluster/sdn/vnets/{vnet}/subnets/{subnet}
PUT /cluster/sdn/vnets/{vnet}/subnets/{subnet}
DELETE /cluster/sdn/vnets/{vnet}/subnets/{subnet}
GET /sauh/sdn/networks
DELETE /sauh/sdn/networks/{name}
GET /sauh/sdn/forwards
DELETE /sauh/sdn/forwards/{protocol}/{port}
GET /cluster/acme
GET /cluster/acme/account
GET /cluster/acme/challenge-schema
GET /cluster/acme/directories
GET /cluster/acme/tos
GET /nodes/{node}/certificates/acme
GET /access/openid
GET /nodes/{node}/capabilities
GET /nodes/{node}/capabilities/qemu
GET /nodes/{node}/capabilities/qemu/cpu
GET /nodes/{node}/capabilities/qemu/cpu-flags
GET /nodes/{node}/capabilities/qemu/machines
GET /nodes/{node}/hardware
GET /nodes/{node}/disks
GET /nodes/{node}/scan
GET /nodes/{node}/storage/{storage}/import-metadata
GET /cluster/ceph
GET /nodes/{node}/vzdump/defaults
GET /cluster/jobs
GET /cluster/jobs/schedule-analyze
GET /cluster/notifications
GET /cluster/notifications/endpoints
GET /cluster/bulk-action
GET /cluster/bulk-action/guest
POST /cluster/bulk-action/guest/start
POST /cluster/bulk-action/guest/shutdown
POST /cluster/bulk-action/guest/suspend
POST /cluster/bulk-action/guest/migrate
POST /nodes/{node}/startall
POST /nodes/{node}/stopall
POST /nodes/{node}/suspendall
POST /nodes/{node}/migrateall
POST /nodes/{node}/vzdump
GET /nodes/{node}/vzdump/extractconfig
GET /nodes/{node}/storage/{storage}/file-restore/list
GET /nodes/{node}/storage/{storage}/file-restore/download
POST /sauh/nodes/{node}/storage/{storage}/verify
GET /sauh/guests/addresses
POST /sauh/launch
POST /sauh/nodes/{node}/launch
PUT /sauh/pools/quota
POST /sauh/pools/setup
DELETE /sauh/pools/setup
POST /sauh/nodes/{node}/qemu/{vmid}/reattach
POST /sauh/nodes/{node}/lxc/{vmid}/reattach
`

func TestNoRouteIsOpenByMistake(t *testing.T) {
	own := ownChecks()
	for _, rt := range allRoutes() {
		p := rt.Permission
		switch {
		case rt.Params.Method != nil:
		case !strings.Contains(rt.Pattern(), " /sauh/"):
			t.Errorf("%s is not a Proxmox VE method: Sauh's own routes belong below /sauh", rt.Pattern())
		case own[rt.Pattern()] == nil:
			t.Errorf("%s is a Sauh route: add its check to ownChecks", rt.Pattern())
		}
		_, anybody := p.Check.(access.Anybody)
		if anybody && !strings.Contains("GET /access/domains GET /access/ticket POST /access/ticket POST "+
			"/access/openid/auth-url POST /access/openid/login POST /sauh/session DELETE /sauh/session", rt.Pattern()) {
			t.Errorf("%s is open to everybody", rt.Pattern())
		}
		if _, all := p.Check.(access.LoggedIn); all && !strings.Contains(decidedByHandlers, rt.Pattern()+"\n") {
			t.Errorf("%s is open to all authenticated users, but is not listed in decidedByHandlers", rt.Pattern())
		}
	}
}
