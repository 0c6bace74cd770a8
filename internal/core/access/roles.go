package access

import (
	"strings"
)

// Roles with special meaning.
const (
	// NoAccess has no privileges and cancels those of other roles on the same path.
	NoAccess = "NoAccess"
	// Administrator has all privileges.
	Administrator = "Administrator"
)

// privilegeFamily is a group of privileges in four tiers: those only for a global administrator, and those for the
// family's administrator, user and auditor.
type privilegeFamily struct {
	name                     string
	root, admin, user, audit string
}

func privilegeFamilies() []privilegeFamily {
	return []privilegeFamily{
		{
			name: "VM",
			admin: "VM.Config.Disk VM.Config.CPU VM.Config.Memory VM.Config.Network VM.Config.HWType " +
				"VM.Config.Options VM.Allocate VM.Clone VM.GuestAgent.Unrestricted VM.Migrate VM.Replicate " +
				"VM.Snapshot VM.Snapshot.Rollback",
			user: "VM.Config.CDROM VM.Config.Cloudinit VM.Console VM.Backup VM.GuestAgent.FileRead " +
				"VM.GuestAgent.FileSystemMgmt VM.GuestAgent.FileWrite VM.PowerMgmt",
			audit: "VM.Audit VM.GuestAgent.Audit",
		},
		{
			name: "Sys", root: "Sys.PowerMgmt Sys.Modify Sys.Incoming Sys.AccessNetwork",
			admin: "Sys.Console Sys.Syslog", audit: "Sys.Audit",
		},
		{
			name: "Datastore", admin: "Datastore.Allocate Datastore.AllocateTemplate", user: "Datastore.AllocateSpace",
			audit: "Datastore.Audit",
		},
		{name: "SDN", admin: "SDN.Allocate", user: "SDN.Use", audit: "SDN.Audit"},
		{name: "User", root: "Realm.Allocate", admin: "User.Modify Group.Allocate Realm.AllocateUser"},
		{name: "Pool", admin: "Pool.Allocate", user: "Pool.Audit", audit: "Pool.Audit"},
		{name: "Mapping", admin: "Mapping.Modify", user: "Mapping.Use", audit: "Mapping.Audit"},
	}
}

// permissionsModify belongs to no family. It allows granting any privilege on the path.
const permissionsModify = "Permissions.Modify"

// builtin returns the immutable built-in roles with their privileges.
func builtin() map[string]map[string]bool {
	roles := map[string]map[string]bool{NoAccess: {}}
	add := func(role string, lists ...string) {
		if roles[role] == nil {
			roles[role] = map[string]bool{}
		}
		for p := range strings.FieldsSeq(strings.Join(lists, " ")) {
			roles[role][p] = true
		}
	}
	add(Administrator, permissionsModify)
	for _, k := range privilegeFamilies() {
		add(Administrator, k.root, k.admin, k.user, k.audit)
		add("PVE"+k.name+"Admin", k.admin, k.user, k.audit)
		add("PVEAdmin", k.admin, k.user, k.audit)
		add("PVEAuditor", k.audit)
		if k.user != "" {
			add("PVE"+k.name+"User", k.user, k.audit)
		}
	}
	delete(roles["PVEAdmin"], "Mapping.Modify")
	add("PVETemplateUser", "VM.Clone VM.Audit")
	return roles
}

// IsBuiltin reports whether a role is built in.
func IsBuiltin(role string) bool { return builtin()[role] != nil }
