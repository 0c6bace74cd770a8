package pve

import (
	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
)

func pveumCommand(env *command.Env) *cobra.Command {
	const user, token = "/access/users/{userid}", "/access/users/{userid}/token/{tokenid}"
	const realm = "/access/domains/{realm}"
	// old option names, still common in tutorials
	who := map[string]string{"user": "users", "group": "groups", "role": "roles", "token": "tokens"}
	return pveProgram(env, "pveum", "Manage users and permissions (Proxmox VE-compatible)", "user list", []pveCommand{
		{
			name: "user list", call: "GET /access/users?full=1", short: "List users", columns: []string{
				"userid", "comment", "email", "enable", "expire", "firstname", "groups", "lastname", "realm-type",
			},
		},
		{
			name: "user add", aliases: "useradd", args: "USERID", call: "POST /access/users", short: "Create a user",
			example: "joe@pve --groups ops",
		},
		{
			name: "user modify", aliases: "usermod", args: "USERID", call: "PUT " + user, short: "Update a user",
			example: "joe@pve --enable 0",
		},
		{
			name: "user delete", aliases: "userdel", args: "USERID", call: "DELETE " + user, short: "Delete a user",
			example: "joe@pve",
		},
		{
			name: "user permissions", args: "[USERID]", call: permissionsCall, options: formatOptions,
			do:    showPermissions,
			short: "Show a user's effective permissions", example: "joe@pve --path /vms/100",
		},
		{
			name: "user token permissions", args: "USERID TOKENID", call: permissionsCall,
			options: formatOptions + " tokenid",
			do:      showPermissions, short: "Show an API token's effective permissions", example: "joe@pve backup",
		},
		{
			name: "user tfa list", args: "[USERID]", options: "userid", do: listSecondFactors,
			short: "List second factors", example: "joe@pve",
		},
		{
			name: "user tfa delete", args: "USERID", call: "DELETE /access/tfa/{userid}/{id}", do: deleteSecondFactors,
			short: "Delete all second factors of a user, or the one that --id names", example: "joe@pve",
		},
		{
			name: "user tfa unlock", args: "USERID", call: "PUT " + user + "/unlock-tfa",
			short: "Unlock a user's second factors", example: "joe@pve",
		},
		{
			name: "user token list", args: "USERID", call: "GET " + user + "/token", short: "List a user's API tokens",
			example: "joe@pve", columns: []string{"tokenid", "comment", "expire", "privsep"},
		},
		{
			name: "user token add", args: "USERID TOKENID", call: "POST " + token, options: formatOptions,
			do:    changeToken("POST " + token),
			short: "Create an API token and print its secret", example: "joe@pve backup --privsep 0",
		},
		{
			name: "user token modify", args: "USERID TOKENID", call: "PUT " + token, options: formatOptions,
			do:      changeToken("PUT " + token),
			short:   "Update an API token, or regenerate its secret and print it",
			example: "joe@pve backup --regenerate 1",
		},
		{
			name: "user token delete", args: "USERID TOKENID", call: "DELETE " + token, options: formatOptions,
			do: changeToken("DELETE " + token), short: "Delete an API token", example: "joe@pve backup",
		},
		{
			name: "passwd", args: "USERID", call: passwordCall, do: passwd,
			short: "Set a user's password (from the terminal or standard input)", example: "joe@pve",
		},
		{
			name: "ticket", args: "USERNAME", call: ticketCall, do: printTicket, short: "Log in and print the ticket",
			example: "joe@pve",
		},
		{
			name: "group list", call: "GET /access/groups", short: "List groups",
			columns: []string{"groupid", "comment", "users"},
		},
		{
			name: "group add", aliases: "groupadd", args: "GROUPID", call: "POST /access/groups",
			short:   "Create a group",
			example: "ops",
		},
		{
			name: "group modify", aliases: "groupmod", args: "GROUPID", call: "PUT /access/groups/{groupid}",
			short: "Update a group", example: "ops --comment 'Operations team'",
		},
		{
			name: "group delete", aliases: "groupdel", args: "GROUPID", call: "DELETE /access/groups/{groupid}",
			short: "Delete a group", example: "ops",
		},
		{
			name: "role list", call: "GET /access/roles", short: "List roles",
			columns: []string{"roleid", "privs", "special"},
		},
		{
			name: "role add", aliases: "roleadd", args: "ROLEID", call: "POST /access/roles", short: "Create a role",
			example: "Watcher --privs VM.Audit,Datastore.Audit",
		},
		{
			name: "role modify", aliases: "rolemod", args: "ROLEID", call: "PUT /access/roles/{roleid}",
			short: "Update a role", example: "Watcher --privs VM.Audit",
		},
		{
			name: "role delete", aliases: "roledel", args: "ROLEID", call: "DELETE /access/roles/{roleid}",
			short: "Delete a role", example: "Watcher",
		},
		{
			name: "acl list", call: "GET /access/acl", short: "List ACL entries",
			columns: []string{"path", "propagate", "roleid", "type", "ugid"},
		},
		{
			name: "acl modify", aliases: "aclmod", args: "PATH", call: "PUT /access/acl",
			short:   "Grant roles on a path",
			example: "/vms/100 --users joe@pve --roles PVEVMUser", renamed: who,
		},
		{
			name: "acl delete", aliases: "acldel", args: "PATH", call: "PUT /access/acl?delete=1",
			short: "Revoke roles on a path", example: "/vms/100 --users joe@pve --roles PVEVMUser", renamed: who,
		},
		{name: "pool list", call: "GET /pools", short: "List pools", columns: []string{"poolid", "comment"}},
		{name: "pool add", args: "POOLID", call: "POST /pools", short: "Create a pool", example: "shop"},
		{
			name: "pool modify", args: "POOLID", call: "PUT /pools",
			short: "Add or remove guests and storages in a pool", example: "shop --vms 100,101",
		},
		{name: "pool delete", args: "POOLID", call: "DELETE /pools", short: "Delete an empty pool", example: "shop"},
		{
			name: "realm list", call: "GET /access/domains", short: "List realms",
			columns: []string{"realm", "type", "comment"},
		},
		{
			name: "realm add", args: "REALM", call: "POST /access/domains", do: changeRealm("POST /access/domains"),
			short: "Add a realm", example: "corp --type openid --issuer-url https://login.example.com --client-id sauh",
		},
		{
			name: "realm modify", args: "REALM", call: "PUT " + realm, do: changeRealm("PUT " + realm),
			short: "Update a realm", example: "corp --autocreate 1",
		},
		{name: "realm delete", args: "REALM", call: "DELETE " + realm, short: "Delete a realm", example: "corp"},
		{
			name: "realm sync", args: "REALM", call: "POST " + realm + "/sync",
			short: "Copy users and groups from a directory", example: "corp --scope both",
		},
	})
}

func pvecephCommand(env *command.Env) *cobra.Command {
	const ceph = "/nodes/{node}/ceph/"
	return pveProgram(env, "pveceph", "Manage Ceph (Proxmox VE-compatible)", "status", []pveCommand{
		{name: "status", aliasOf: "ceph status", short: "Show Ceph status"},
		{name: "install", aliasOf: "ceph install", short: "Install the Ceph packages on this node"},
		{
			name: "init", call: "POST " + ceph + "init", short: "Create the initial Ceph configuration",
			example: "--network 10.0.2.0/24",
		},
		{name: "mon create", aliases: "createmon", aliasOf: "ceph mon create", short: "Create a monitor on this node"},
		{
			name: "mon destroy", aliases: "destroymon", aliasOf: "ceph mon destroy --node", args: "NODE",
			short: "Destroy a monitor", example: "n2",
		},
		{name: "mgr create", aliases: "createmgr", aliasOf: "ceph mgr create", short: "Create a manager on this node"},
		{
			name: "mgr destroy", aliases: "destroymgr", aliasOf: "ceph mgr destroy --node", args: "NODE",
			short: "Destroy a manager", example: "n2",
		},
		{
			name: "osd create", aliases: "createosd", aliasOf: "ceph osd create", args: "PATH",
			short: "Create an OSD on a disk of this node", example: "/dev/sdb",
		},
		{
			name: "osd destroy", aliases: "destroyosd", aliasOf: "ceph osd destroy", args: "ID",
			short: "Destroy an OSD on this node", example: "2 --cleanup",
		},
		{
			name: "pool create", aliases: "createpool", args: "NAME", call: "POST " + ceph + "pool",
			short:   "Create a pool",
			example: "vms --size 3 --add_storages",
		},
		{name: "pool ls", aliases: "lspools", aliasOf: "ceph pool list", short: "List pools"},
		{
			name: "pool destroy", aliases: "destroypool", args: "NAME", call: "DELETE " + ceph + "pool/{name}",
			short: "Destroy a Ceph pool", example: "vms --remove_storages",
		},
		{
			name: "purge", unsupported: "use 'sauh ceph purge' to remove Ceph from all nodes, " +
				"or 'sauh ceph osd destroy', 'mgr destroy' and 'mon destroy' to remove it from one node",
		},
	})
}
