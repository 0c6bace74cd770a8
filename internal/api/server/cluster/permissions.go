package cluster

import "sauh.dev/sauh/internal/core/access"

// Checks returns the permissions for the cluster's floating address and for rolling updates.
func Checks() map[string]access.Check {
	needs := func(privileges ...string) access.Check { return access.Needs{Path: "/", Privileges: privileges} }
	update := needs("Sys.Modify", "Sys.PowerMgmt", "Sys.Console") // and the privilege to migrate every guest
	return map[string]access.Check{
		"GET /sauh/cluster/address":    needs("Sys.Audit"),
		"PUT /sauh/cluster/address":    needs("Sys.Modify"),
		"DELETE /sauh/cluster/address": needs("Sys.Modify"),

		"GET" + updatePath:              needs("Sys.Audit"),
		"GET" + updatePath + "/plan":    update,
		"POST" + updatePath:             update,
		"POST" + updatePath + "/resume": update,
		"DELETE" + updatePath:           update,
	}
}
