package server

import (
	"maps"
	"strings"

	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/api/server/acme"
	"sauh.dev/sauh/internal/api/server/backup"
	"sauh.dev/sauh/internal/api/server/cluster"
	"sauh.dev/sauh/internal/api/server/guest"
	"sauh.dev/sauh/internal/api/server/images"
	"sauh.dev/sauh/internal/api/server/storage"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

func needs(path string, privileges ...string) access.Check {
	return access.Needs{Path: path, Privileges: privileges}
}

// inPool accepts the privilege on a new guest, or on the pool that the guest is added to.
func inPool(privilege string) access.Check {
	return access.Needs{Path: "/pool/{pool}", Privileges: []string{privilege}, Param: "pool"}
}

// rootOnlyRoutes give access to the hosts themselves or affect the whole cluster.
const rootOnlyRoutes = `POST /sauh/cluster/key
POST /sauh/cluster/join
POST /sauh/cluster/leave
POST /sauh/cluster/destroy
POST /sauh/cluster/backup
POST /sauh/support-bundle
POST /sauh/nodes/{node}/backup/extract
GET /sauh/cluster/recover
POST /sauh/cluster/recover
POST /sauh/cluster/restore
GET /sauh/cluster/nodes/{node}/removal
POST /sauh/cluster/nodes/{node}/removal
DELETE /sauh/orphans/{vmid}
POST /sauh/nodes/{node}/orphans/{vmid}/restore
POST /sauh/nodes/{node}/import/{vmid}
POST /sauh/nodes/{node}/import/{vmid}/check
PUT /sauh/nodes/{node}/import/{vmid}/firewall
POST /sauh/nodes/{node}/qemu/{vmid}/unlock
POST /sauh/nodes/{node}/qemu/{vmid}/rescan
POST /sauh/nodes/{node}/qemu/{vmid}/export
GET /sauh/nodes/{node}/qemu/{vmid}/showcmd
POST /sauh/nodes/{node}/qemu/{vmid}/failover
POST /sauh/nodes/{node}/lxc/{vmid}/unlock
POST /sauh/nodes/{node}/lxc/{vmid}/rescan
POST /sauh/nodes/{node}/lxc/{vmid}/export
POST /sauh/nodes/{node}/lxc/{vmid}/mount
POST /sauh/nodes/{node}/lxc/{vmid}/unmount
POST /sauh/nodes/{node}/lxc/{vmid}/fstrim
POST /sauh/nodes/{node}/lxc/{vmid}/fsck
GET /sauh/nodes/{node}/lxc/{vmid}/df
POST /sauh/nodes/{node}/lxc/{vmid}/failover
POST /sauh/drain
GET /sauh/ha/fence
PUT /sauh/ha/fence
PUT /sauh/ha/fence/methods/{method}
DELETE /sauh/ha/fence/methods/{method}
PUT /sauh/ha/fence/secrets/{name}
DELETE /sauh/ha/fence/secrets/{name}
PUT /sauh/ceph/conf
PUT /sauh/ceph/rack
POST /sauh/ceph/forget
GET /sauh/nodes/{node}/ceph/place
DELETE /sauh/nodes/{node}/ceph`

// ownChecks returns the permission checks of Sauh's own routes, and of routes that the schema opens to all users
// because Proxmox VE checks them in code. In the lists below, a trailing comment "and X" names a check that is applied
// in addition.
func ownChecks() map[string]access.Check {
	checks := generalChecks()
	addClusterChecks(checks)
	addStorageChecks(checks)
	addSelfServiceChecks(checks)
	maps.Copy(checks, images.Checks())
	maps.Copy(checks, cluster.Checks())
	maps.Copy(checks, acme.Checks())
	checks["GET /sauh/notifications"] = needs("/mapping/notifications", "Mapping.Audit")
	for pattern := range strings.SplitSeq(rootOnlyRoutes, "\n") {
		checks[pattern] = access.RootOnly{}
	}
	return checks
}

// generalChecks covers guests, replication, sessions, tasks and node settings.
func generalChecks() map[string]access.Check {
	audit, guestAudit, replicate := needs("/", "Sys.Audit"), needs("/vms/{vmid}", "VM.Audit"),
		needs("/vms", "VM.Replicate")
	create := access.AnyOf{
		needs("/vms/{vmid}", "VM.Allocate"), inPool("VM.Allocate"), needs("/vms/{vmid}", "VM.Backup"),
	}
	checks := map[string]access.Check{
		"GET /cluster/options":                                 audit,
		"GET /sauh/cluster/snapshots":                          audit,
		"GET /sauh/coverage":                                   access.LoggedIn{},
		"GET /sauh/events":                                     access.LoggedIn{}, // and maySee
		"POST /cluster/replication":                            replicate,
		"POST /sauh/replication":                               replicate,
		"PUT /cluster/replication/{id}":                        replicate,
		"DELETE /cluster/replication/{id}":                     replicate,
		"POST /nodes/{node}/replication/{id}/schedule_now":     replicate,
		"POST /sauh/nodes/{node}/replication/{id}/verify":      replicate,
		"GET /nodes/{node}/qemu/{vmid}":                        guestAudit,
		"GET /nodes/{node}/qemu/{vmid}/status":                 guestAudit,
		"GET /nodes/{node}/qemu/{vmid}/agent":                  guestAudit,
		"GET /nodes/{node}/qemu/{vmid}/snapshot/{snapname}":    guestAudit,
		"GET /sauh/guests/{vmid}/references":                   guestAudit,
		"GET /sauh/guests/{vmid}/config":                       guestAudit,
		"GET /sauh/nodes/{node}/qemu/{vmid}/console":           needs("/vms/{vmid}", "VM.Console"),
		"GET /sauh/nodes/{node}/qemu/{vmid}/screenshot":        needs("/vms/{vmid}", "VM.Console"),
		"GET /sauh/nodes/{node}/qemu/{vmid}/agent/exec-status": needs("/vms/{vmid}", "VM.GuestAgent.Unrestricted"),
		"POST /sauh/nodes/{node}/qemu/{vmid}/agent/file-write": needs("/vms/{vmid}", "VM.GuestAgent.FileWrite"),
		"POST /nodes/{node}/qemu":                              create, // and guest.MayCreate
		"DELETE /sauh/token":                                   access.LoggedIn{},
		"GET /sauh/guests":                                     access.LoggedIn{}, // and render.VisibleGuests
		"GET /sauh/guests/addresses":                           access.LoggedIn{}, // and VM.Audit for each guest
		"GET /sauh/session":                                    access.LoggedIn{},
		"GET /sauh/session/permissions":                        access.LoggedIn{},
		"POST /sauh/session":                                   access.Anybody{},
		"DELETE /sauh/session":                                 access.Anybody{},
		"GET /sauh/nodes/{node}/network":                       needs("/nodes/{node}", "Sys.Audit"),
		"PUT /sauh/nodes/{node}/network":                       needs("/nodes/{node}", "Sys.Modify"),
		"POST /sauh/nodes/{node}/certificate/renew":            needs("/nodes/{node}", "Sys.Modify"),
		"GET /sauh/orphans":                                    audit,
		// it changes every node's firewall
		"PUT /sauh/nodes/{node}/addresses":    needs("/", "Sys.Modify"),
		"PUT /sauh/cluster/addresses":         needs("/", "Sys.Modify"),
		"GET /sauh/audit":                     access.LoggedIn{}, // and audit.Record.For
		"GET /sauh/tasks":                     access.LoggedIn{}, // and visibleTasks
		"GET /sauh/nodes/{node}/tasks":        access.LoggedIn{}, // and visibleTasks
		"GET /sauh/nodes/{node}/tasks/{upid}": access.LoggedIn{}, // and checkUPID
	}
	const ct = "/nodes/{node}/lxc/{vmid}"
	enter := needs("/vms/{vmid}", rest.EnterPrivilege) // and guest.MayEnter
	maps.Copy(checks, map[string]access.Check{
		"POST /nodes/{node}/lxc":             checks["POST /nodes/{node}/qemu"],
		"GET " + ct:                          guestAudit,
		"GET " + ct + "/status":              guestAudit,
		"GET " + ct + "/snapshot/{snapname}": guestAudit,
		"GET /sauh" + ct + "/console":        needs("/vms/{vmid}", "VM.Console"),
		"POST /sauh" + ct + "/template":      needs("/vms/{vmid}", "VM.Allocate"),
		"GET /sauh" + ct + "/cpuset":         guestAudit,
		"GET /sauh" + ct + "/exec":           enter,
		"GET /sauh" + ct + "/file":           enter,
		"PUT /sauh" + ct + "/file":           enter,
	})
	for _, path := range []string{" /sauh/nodes/{node}/qemu/{vmid}/reattach", " /sauh" + ct + "/reattach"} {
		checks["GET"+path] = guestAudit
		checks["POST"+path] = access.LoggedIn{} // and guest.MayReattach
	}
	return checks
}

// addClusterChecks covers the status of the cluster, and HA.
func addClusterChecks(checks map[string]access.Check) {
	audit := needs("/", "Sys.Audit")
	for path := range strings.FieldsSeq("/sauh/cluster/status /sauh/nodes/{node}/info /sauh/nodes/{node}/storage " +
		"/sauh/ha/status /sauh/ha/check /sauh/ha/explain/{sid} /sauh/ha/what-if /sauh/nodes/{node}/ha/alarms " +
		"/sauh/replication /sauh/failovers /sauh/metrics /sauh/doctor /sauh/nodes/{node}/doctor /sauh/ceph/health " +
		"/sauh/ceph/tree /sauh/ceph/pools /sauh/ceph/where") {
		checks["GET "+path] = audit
	}
	checks["POST /sauh/ha/check"] = audit // it changes no guest and no setting
	for pattern := range strings.SplitSeq("POST /sauh/ha/resources/{sid}/stop,PUT /sauh/ha/nodes/{node}/maintenance,"+
		"DELETE /sauh/ha/nodes/{node}/maintenance,PUT /sauh/ha/nodes/{node}/disarm,DELETE "+
		"/sauh/ha/nodes/{node}/disarm,PUT /sauh/ha/nodes/{node}/labels,DELETE /sauh/nodes/{node}/ha/alarms/{sid}",
		",") {
		checks[pattern] = needs("/", "Sys.Console") // like the other HA routes
	}
	for _, pattern := range []string{
		"GET /sauh/ha/fence/methods", "POST /sauh/ha/fence-test/{node}", "POST /sauh/nodes/{node}/drain",
	} {
		checks[pattern] = needs("/", "Sys.Console") // and conditions
	}
}

// addStorageChecks covers volumes and backups.
func addStorageChecks(checks map[string]access.Check) {
	checks["GET /nodes/{node}/vzdump/extractconfig"] = access.LoggedIn{} // and access to the backup
	checks["POST /sauh/nodes/{node}/storage/{storage}/verify"] = access.LoggedIn{}
	const st, stPath = " /nodes/{node}/storage/{storage}/", "/storage/{storage}"
	allocate := access.AnyOf{needs(stPath, "Datastore.Allocate"), needs(stPath, "Datastore.AllocateSpace")}
	maps.Copy(checks, map[string]access.Check{ // and storage.MayUseVolume, visibleVolumes and api.MayUseBackup
		"GET" + st + "content/{volume}":    append(access.AnyOf{needs(stPath, "Datastore.Audit")}, allocate...),
		"PUT" + st + "content/{volume}":    allocate,
		"DELETE" + st + "content/{volume}": allocate,
		"DELETE" + st + "prunebackups":     allocate,
	})
	checks["GET /sauh/nodes/{node}/storage/{storage}/path"] = needs(stPath, "Datastore.Allocate")
	checks["GET /sauh/nodes/{node}/storage/{storage}/users"] = needs(stPath, "Datastore.Allocate")
	for _, action := range []string{"list", "download"} { // and storage.MayHaveBackups and api.MayUseBackup
		checks["GET"+st+"file-restore/"+action] = access.LoggedIn{}
	}
	checks["POST /sauh/backup/{id}/run"] = needs("/", "Sys.Modify") // and Datastore.Allocate on the job's storage
}

// addSelfServiceChecks covers pools, launching guests, and guest networks.
func addSelfServiceChecks(checks map[string]access.Check) {
	for _, pattern := range []string{"PUT /sauh/pools/quota", "POST /sauh/pools/setup", "DELETE /sauh/pools/setup"} {
		checks[pattern] = access.LoggedIn{} // and Privileges.MayLimit
	}
	for _, pattern := range []string{"POST /sauh/launch", "POST /sauh/nodes/{node}/launch"} {
		checks[pattern] = access.LoggedIn{} // and all checks of the create routes
	}
	// for routes open to all users, package networks checks each network or guest
	maps.Copy(checks, map[string]access.Check{
		"GET /sauh/sdn/changes":                       needs("/sdn", "SDN.Audit"),
		"GET /sauh/sdn/networks":                      access.LoggedIn{},
		"POST /sauh/sdn/networks":                     needs("/sdn/zones", "SDN.Allocate"),
		"DELETE /sauh/sdn/networks/{name}":            access.LoggedIn{},
		"GET /sauh/sdn/forwards":                      access.LoggedIn{},
		"POST /sauh/sdn/forwards":                     needs("/vms/{vmid}", "VM.Config.Network"),
		"DELETE /sauh/sdn/forwards/{protocol}/{port}": access.LoggedIn{},
	})
}

// conditions returns the permission checks that depend on parameter values.
func conditions() map[string]func(*rest.Call) error {
	const vm, ct = " /nodes/{node}/qemu/{vmid}/", " /nodes/{node}/lxc/{vmid}/"
	return map[string]func(*rest.Call) error{
		"POST /sauh/replication":                    storage.MayMoveDisks,
		"GET /cluster/replication/{id}":             storage.MaySeeReplication,
		"GET /nodes/{node}/replication/{id}":        storage.MaySeeReplication,
		"GET /nodes/{node}/replication/{id}/status": storage.MaySeeReplication,
		"GET /nodes/{node}/replication/{id}/log":    storage.MaySeeReplication,

		"GET /nodes/{node}/storage/{storage}/import-metadata": storage.MayReadAppliance,

		"GET /nodes/{node}/storage/{storage}/content/{volume}":    storage.MayUseVolume("Datastore.Audit"),
		"DELETE /nodes/{node}/storage/{storage}/content/{volume}": storage.MayUseVolume("Datastore.Allocate"),
		"PUT /nodes/{node}/storage/{storage}/content/{volume}":    storage.MayUseVolume("Datastore.Allocate"),

		"GET /nodes/{node}/storage/{storage}/file-restore/list":     storage.MayHaveBackups,
		"GET /nodes/{node}/storage/{storage}/file-restore/download": storage.MayHaveBackups,

		"POST /cluster/backup":              backup.MayEditJob,
		"PUT /cluster/backup/{id}":          backup.MayEditJob,
		"GET /nodes/{node}/vzdump/defaults": backup.MaySeeDefaults,

		"PUT /access/password":                        mayActAs,
		"POST /access/users/{userid}/token/{tokenid}": mayActAs,
		"PUT /access/users/{userid}/token/{tokenid}":  mayActAs,
		"PUT /access/users/{userid}/unlock-tfa":       mayActAs,
		"POST /access/tfa/{userid}":                   mayActAs,
		"PUT /access/tfa/{userid}/{id}":               mayActAs,
		"DELETE /access/tfa/{userid}/{id}":            mayActAs,
		"POST /access/users":                          mayJoin,
		"PUT /access/users/{userid}":                  mayJoin,

		"POST /sauh/nodes/{node}/drain":   mayMigrateAll,
		"POST /sauh/ha/fence-test/{node}": mayTestFencing,

		"GET /sauh/cluster/update/plan":    mayMigrateAll,
		"POST /sauh/cluster/update":        mayMigrateAll,
		"POST /sauh/cluster/update/resume": mayMigrateAll,

		"POST /nodes/{node}/storage/{storage}/content": func(c *rest.Call) error {
			return c.Caller.MayAllocateVolume(c.Args["storage"], c.Args.VMID())
		},

		"POST /storage":           storage.MaySetLocation,
		"PUT /storage/{storage}":  storage.MaySetLocation,
		"POST /nodes/{node}/qemu": guest.MayCreate,
		"PUT" + vm + "config":     guest.MayConfigure,
		"POST" + vm + "config":    guest.MayConfigure,
		"PUT" + vm + "unlink":     guest.MayConfigure,
		"POST" + vm + "clone":     guest.MayMakeClone,
		"POST" + vm + "move_disk": guest.MayUseStorage,
		"POST" + vm + "migrate":   guest.MayMigrate,
		"POST" + vm + "monitor":   guest.MayRunMonitorCommand,

		"POST" + vm + "status/suspend":               guest.MayHibernate,
		"POST" + vm + "snapshot/{snapname}/rollback": guest.MayRollBack,

		"POST /sauh/nodes/{node}/qemu/{vmid}/reattach": guest.MayReattach,
		"POST /sauh/nodes/{node}/lxc/{vmid}/reattach":  guest.MayReattach,

		"POST /nodes/{node}/lxc":                     guest.MayCreate,
		"PUT" + ct + "config":                        guest.MayConfigure,
		"POST" + ct + "clone":                        guest.MayMakeClone,
		"POST" + ct + "move_volume":                  guest.MayUseStorage,
		"POST" + ct + "migrate":                      guest.MayMigrate,
		"POST" + ct + "snapshot/{snapname}/rollback": guest.MayRollBack,
	}
}

func mayActAs(c *rest.Call) error { return c.Caller.MayActAs(c.Args["userid"]) }

func mayJoin(c *rest.Call) error {
	return c.Caller.MayJoin(c.Args["userid"], pveconf.SplitList(c.Args["groups"]))
}

// mayMigrateAll requires VM.Migrate on every guest, because a drain migrates whatever runs on the node.
func mayMigrateAll(c *rest.Call) error {
	if !c.Caller.On("/vms")["VM.Migrate"] {
		return model.Errorf(model.ErrForbidden, "Permission check failed (/vms, VM.Migrate with propagate)")
	}
	return nil
}

// mayTestFencing allows only root to run the test that powers the node off.
func mayTestFencing(c *rest.Call) error {
	if c.Args.Bool("switch") {
		return model.Errorf(model.ErrForbidden, "only root@pam can run a fence device test that turns the node off")
	}
	return nil
}
