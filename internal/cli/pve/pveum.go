package pve

import (
	"errors"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
)

func pveumCommand(env *command.Env) *cobra.Command {
	const user, token = "/access/users/{userid}", "/access/users/{userid}/token/{tokenid}"
	who := map[string]string{"user": "users", "group": "groups", "role": "roles", "token": "tokens"} // its old names, still in many instructions
	return pveProgram(env, "pveum", "Manage users and rights in the form known from Proxmox VE", "user list", []pveCommand{
		{name: "user list", call: "GET /access/users?full=1", short: "List the users", columns: []string{"userid", "comment", "email", "enable", "expire", "firstname", "groups", "lastname", "realm-type"}},
		{name: "user add", old: "useradd", args: "USERID", call: "POST /access/users", short: "Make a user", example: "joe@pve --groups ops"},
		{name: "user modify", old: "usermod", args: "USERID", call: "PUT " + user, short: "Change a user", example: "joe@pve --enable 0"},
		{name: "user delete", old: "userdel", args: "USERID", call: "DELETE " + user, short: "Delete a user", example: "joe@pve"},
		{name: "user permissions", args: "USERID", call: "GET /access/permissions", short: "Show what a user may do, as JSON", example: "joe@pve --path /vms/100", own: asJSON(), show: showJSON},
		{name: "user token list", args: "USERID", call: "GET " + user + "/token", short: "List a user's tokens", example: "joe@pve", columns: []string{"tokenid", "comment", "expire", "privsep"}},
		{name: "user token add", args: "USERID TOKENID", call: "POST " + token, short: "Make a token and print its secret, as JSON", example: "joe@pve backup --privsep 0", own: asJSON(), show: showJSON},
		{name: "user token modify", args: "USERID TOKENID", call: "PUT " + token, short: "Change a token, or give it a new secret and print that, as JSON", example: "joe@pve backup --regenerate 1", own: asJSON(), show: showJSON},
		{name: "user token remove", args: "USERID TOKENID", call: "DELETE " + token, short: "Delete a token", example: "joe@pve backup"},
		{name: "passwd", args: "USERID", do: passwd, short: "Set a password, which is read from the terminal or standard input", example: "joe@pve"},
		{name: "group list", call: "GET /access/groups", short: "List the groups", columns: []string{"groupid", "comment", "users"}},
		{name: "group add", old: "groupadd", args: "GROUPID", call: "POST /access/groups", short: "Make a group", example: "ops"},
		{name: "group modify", old: "groupmod", args: "GROUPID", call: "PUT /access/groups/{groupid}", short: "Change a group", example: "ops --comment 'the ones with keys'"},
		{name: "group delete", old: "groupdel", args: "GROUPID", call: "DELETE /access/groups/{groupid}", short: "Delete a group", example: "ops"},
		{name: "role list", call: "GET /access/roles", short: "List the roles", columns: []string{"roleid", "privs", "special"}},
		{name: "role add", old: "roleadd", args: "ROLEID", call: "POST /access/roles", short: "Make a role", example: "Watcher --privs VM.Audit,Datastore.Audit"},
		{name: "role modify", old: "rolemod", args: "ROLEID", call: "PUT /access/roles/{roleid}", short: "Change a role", example: "Watcher --privs VM.Audit"},
		{name: "role delete", old: "roledel", args: "ROLEID", call: "DELETE /access/roles/{roleid}", short: "Delete a role", example: "Watcher"},
		{name: "acl list", call: "GET /access/acl", short: "List who has which role where", columns: []string{"path", "propagate", "roleid", "type", "ugid"}},
		{name: "acl modify", old: "aclmod", args: "PATH", call: "PUT /access/acl", short: "Give roles on a path", example: "/vms/100 --users joe@pve --roles PVEVMUser", renamed: who},
		{name: "acl delete", old: "acldel", args: "PATH", call: "PUT /access/acl?delete=1", short: "Take roles on a path away", example: "/vms/100 --users joe@pve --roles PVEVMUser", renamed: who},
		{name: "pool list", call: "GET /pools", short: "List the pools", columns: []string{"poolid", "comment"}},
		{name: "pool add", args: "POOLID", call: "POST /pools", short: "Make a pool", example: "shop"},
		{name: "pool modify", args: "POOLID", call: "PUT /pools/{poolid}", short: "Put guests and storages into a pool, or take them out", example: "shop --vms 100,101"},
		{name: "pool delete", args: "POOLID", call: "DELETE /pools/{poolid}", short: "Delete an empty pool", example: "shop"},
		{name: "realm list", call: "GET /access/domains", short: "List the realms", columns: []string{"realm", "type", "comment"}},
		{name: "realm add", args: "REALM", call: "POST /access/domains", short: "Have the users of an OpenID Connect provider log in", example: "corp --type openid --issuer-url https://login.example.com --client-id sauh"},
		{name: "realm modify", args: "REALM", call: "PUT /access/domains/{realm}", short: "Change a realm", example: "corp --autocreate 1"},
		{name: "realm delete", args: "REALM", call: "DELETE /access/domains/{realm}", short: "Forget a provider", example: "corp"},
	})
}

// asJSON are the options of a command that prints its answer as JSON.
func asJSON() []string { return []string{"output-format"} }

func passwd(r *pveRun) error {
	if err := r.allowed("userid"); err != nil {
		return err
	}
	password, err := r.env.ReadSecret("new password")
	if err != nil {
		return err
	}
	if _, tty := output.Terminal(r.env.Stdin); tty {
		again, err := r.env.ReadSecret("the same again")
		if err != nil {
			return err
		}
		if again != password {
			return errors.New("the two passwords differ: nothing was changed")
		}
	}
	return r.c.SetPassword(r.ctx, r.params.Get("userid"), password)
}

func pvecephCommand(env *command.Env) *cobra.Command {
	const ceph = "/nodes/{node}/ceph/"
	return pveProgram(env, "pveceph", "Manage Ceph in the form known from Proxmox VE", "status", []pveCommand{
		{name: "status", as: "ceph status", short: "Show how Ceph is"},
		{name: "install", as: "ceph install", short: "Install Ceph's programs on this node"},
		{name: "init", call: "POST " + ceph + "init", short: "Begin a cluster of Ceph", example: "--network 10.0.2.0/24"},
		{name: "mon create", old: "createmon", as: "ceph mon create", short: "Make this node's monitor"},
		{name: "mon destroy", old: "destroymon", as: "ceph mon destroy --node", args: "NODE", short: "Remove a monitor", example: "n2"},
		{name: "mgr create", old: "createmgr", as: "ceph mgr create", short: "Make this node's manager"},
		{name: "mgr destroy", old: "destroymgr", as: "ceph mgr destroy --node", args: "NODE", short: "Remove a manager", example: "n2"},
		{name: "osd create", old: "createosd", as: "ceph osd create", args: "PATH", short: "Make an OSD of a disk of this node", example: "/dev/sdb"},
		{name: "osd destroy", old: "destroyosd", as: "ceph osd destroy", args: "ID", short: "Remove an OSD of this node", example: "2 --cleanup"},
		{name: "pool create", old: "createpool", args: "NAME", call: "POST " + ceph + "pool", short: "Make a pool", example: "vms --size 3 --add_storages"},
		{name: "pool ls", old: "lspools", as: "ceph pool list", short: "List the pools"},
		{name: "pool destroy", old: "destroypool", args: "NAME", call: "DELETE " + ceph + "pool/{name}", short: "Remove a pool", example: "vms --remove_storages"},
		{name: "purge", refuse: "Sauh removes Ceph from all nodes at once, by 'sauh ceph purge'; from one of them by 'sauh ceph osd destroy', 'mgr destroy' and 'mon destroy'"},
	})
}
