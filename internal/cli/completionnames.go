package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/cluster"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/netconf"
	"sauh.dev/sauh/internal/core/units"
)

// argumentLister returns the lister for the named argument of the command at path. It returns nil if there is none, as
// for the name of a new object.
func argumentLister(path, name string) lister {
	if strings.ToLower(name) == name && strings.Contains(name, "|") {
		return words(strings.Split(name, "|")...)
	}
	switch path + " " + name {
	case "ct create TEMPLATE", "pct create OSTEMPLATE":
		return templateNames
	case "pct move-volume VOLUME":
		return diskNames
	case "ct create VMID", "pct create VMID", "pct snapshot SNAPNAME",
		"vm create VMID", "qm create VMID", "qm snapshot SNAPNAME", "pveum user add USERID", "pveum group add GROUPID",
		"pveum role add ROLEID", "pveum pool add POOLID",
		"pvesm add STORAGE", "qmrestore VMID",
		"storage alloc NAME", "user add NAME@REALM", "token add NAME@REALM!TOKEN", "vm snapshot NAME":
		return nil
	case "ha rules add TYPE", "ha-manager rules add TYPE", "ha-manager rules set TYPE":
		return words("node-affinity", "resource-affinity")
	case "network show INTERFACE", "network set INTERFACE", "network remove INTERFACE":
		return interfaceNames()
	case "net show NETWORK", "net remove NETWORK", "net reserve NETWORK", "net release NETWORK":
		return networkNames()
	case "ha fence set TYPE":
		return words("ipmi", "redfish", "ceph")
	case "vm rollback NAME", "vm snapshots delete NAME", "ct rollback NAME", "ct snapshots delete NAME":
		return snapshotNames
	case "storage set NAME", "storage remove NAME", "storage content NAME":
		return storageNames()
	case "user tfa remove ID":
		return factorNames
	case "ceph pool destroy NAME":
		return cephPoolNames
	case "config set OPTION=VALUE":
		return words(optionWords()...)
	case "group set NAME", "group remove NAME":
		return groupNames()
	case "realm set NAME", "realm remove NAME", "realm sync NAME":
		return realmNames()
	case "realm job set ID", "realm job remove ID":
		return listerFor((*client.Client).SyncJobs, func(j api.RealmSyncJob) string {
			return withDescription(j.ID, j.Realm)
		})
	case "role set NAME", "role remove NAME":
		return roleNames()
	case "pool list NAME", "pool add NAME", "pool take NAME", "pool remove NAME":
		return poolNames()
	case "acl add PATH", "acl remove PATH":
		return union(words("/", "/vms", "/storage", "/nodes", "/pool", "/access"), prefixed("/vms/", guestIDs()),
			prefixed("/storage/", storageNames()),
			prefixed("/nodes/", nodeNames()), prefixed("/pool/", poolNames()))
	}
	return map[string]lister{
		"VMID": guestsOf(path), "SID": resourceNames(),
		"NODE": nodeNames(), "NODE[,NODE": commaList(nodeNames()), "STORAGE": storageNames(), "VOLUME": volumeNames,
		"DISK": diskNames, "TASK": taskNames(),
		"NAME@REALM": userNames(), "NAME@pve": userNames(), "NAME@REALM!TOKEN": tokenNames,
		"WHO":    union(userNames(), prefixed("@", groupNames()), tokenNames),
		"TARGET": nodeNames(), "SNAPNAME": snapshotNames, "USERID": userNames(), "GROUPID": groupNames(),
		"ROLEID": roleNames(), "POOLID": poolNames(),
		"BACKUP": backupNames,
		"ROLE":   roleNames(), "JOB": jobNames(), "RULE": ruleNames, "METHOD": methodNames(),
		"RESOURCE-MODE": words("freeze", "ignore"),
	}[name]
}

// flagLister returns the lister for a flag's value, or nil.
func flagLister(path, name string) lister {
	if path+" "+name == "storage add rbd pool" { // for other commands, --pool is not an existing Ceph pool
		return cephPoolNames
	}
	if strings.HasPrefix(path, "ct push") { // --user names a user in the container
		return nil
	}
	if path+" "+name == "backup prune type" {
		return words("vm", "ct", "config")
	}
	if path+" "+name == "storage add kopia backend" {
		return words("dir", "s3", "sftp")
	}
	if path+" "+name == "network create type" {
		return words(netconf.Bridge, netconf.Bond, netconf.VLAN)
	}
	return map[string]lister{
		"bond-mode": words(netconf.BondModes()...), "ports": commaList(interfaceNames()),
		"slaves": commaList(interfaceNames()),
		"output": words("table", "json", "yaml"), "node": nodeNames(), "to": nodeNames(), "target": nodeNames(),
		"nodes":   commaList(nodeNames()),
		"storage": storageNames(), "targetstorage": storageNames(), "statestorage": storageNames(),
		"storages": commaList(storageNames()),
		"guests":   commaList(guestIDs()), "resources": commaList(resourceNames()),
		"groups": commaList(groupNames()),
		"format": words("raw", "qcow2"), "convergence": words("throttle", "postcopy", "none"),
		"migration-type": words("secure", "insecure"),
		"realm":          realmNames(), "user": userNames(), "compression": words("zstd", "none"),
		"state": words("started", "stopped", "disabled", "ignored"),
	}[name]
}

// guestIDs lists the IDs of the guests of the given kinds, or of all guests.
func guestIDs(kinds ...model.GuestKind) lister {
	return listerFor(func(c *client.Client, ctx context.Context) ([]model.Guest, error) {
		all, err := c.Guests(ctx)
		other := func(g model.Guest) bool { return len(kinds) > 0 && !slices.Contains(kinds, g.Kind()) }
		return slices.DeleteFunc(all, other), err
	}, func(g model.Guest) string {
		return withDescription(g.VMID.String(), strings.TrimSpace(fmt.Sprintf("%s %s on %s", g.Name, g.Status, g.Node)))
	})
}

// guestsOf lists the guests that the command at path takes.
func guestsOf(path string) lister {
	switch group, verb, _ := strings.Cut(path, " "); {
	case group == "ct", group == "pct":
		return guestIDs(model.CT)
	case group == "qm", group == "vm" && !strings.HasPrefix(verb, "bulk "):
		return guestIDs(model.VM)
	}
	return guestIDs()
}

func resourceNames() lister {
	return union(prefixed("vm:", guestIDs(model.VM)), prefixed("ct:", guestIDs(model.CT)))
}

// templateNames is volumeNames for container templates.
func templateNames(ctx context.Context, c *client.Client, args []string, word string) ([]string, error) {
	all, err := volumeNames(ctx, c, args, word)
	return slices.DeleteFunc(all, func(v string) bool {
		return !strings.HasSuffix(v, ":") && !strings.Contains(v, ":vztmpl/")
	}), err
}

func networkNames() lister {
	return listerFor((*client.Client).Networks, func(n api.GuestNetwork) string {
		return withDescription(n.Name, n.Subnet)
	})
}

// nodeNames reads only the store (the cluster's etcd), because querying offline nodes would be slow.
func nodeNames() lister {
	return listerFor(func(c *client.Client, ctx context.Context) ([]api.NodeStatus, error) {
		st, err := c.ClusterStatus(ctx)
		return st.Nodes, err
	}, func(n api.NodeStatus) string { return withDescription(n.Name, cluster.NodeState(n)) })
}

// interfaceNames lists the interfaces of the local node.
func interfaceNames() lister {
	return listerFor(func(c *client.Client, ctx context.Context) ([]client.Interface, error) {
		return c.Interfaces(ctx, client.LocalNode)
	}, func(i client.Interface) string { return withDescription(fmt.Sprint(i["iface"]), fmt.Sprint(i["type"])) })
}

func storageNames() lister {
	return listerFor(func(c *client.Client, ctx context.Context) ([]api.StorageInfo, error) {
		return c.Storages(ctx, client.LocalNode)
	},
		func(s api.StorageInfo) string { return withDescription(s.Storage, s.Type) })
}

func taskNames() lister {
	return listerFor(func(c *client.Client, ctx context.Context) ([]model.Task, error) {
		return c.Tasks(ctx, client.LocalNode)
	},
		func(t model.Task) string { return withDescription(t.UPID, output.TaskState(t)) })
}

func userNames() lister {
	return listerFor((*client.Client).Users, func(u client.User) string { return withDescription(u.ID, u.Comment) })
}

func groupNames() lister {
	return listerFor((*client.Client).Groups, func(g client.Group) string { return withDescription(g.Name, g.Comment) })
}

func realmNames() lister {
	return listerFor((*client.Client).Realms, func(r api.Realm) string { return withDescription(r.Name, r.Comment) })
}

func roleNames() lister {
	return listerFor((*client.Client).Roles, func(r client.Role) string { return r.Name })
}

func poolNames() lister {
	return listerFor((*client.Client).Pools, func(p client.Pool) string { return withDescription(p.Name, p.Comment) })
}

func cephPoolNames(ctx context.Context, c *client.Client, _ []string, _ string) ([]string, error) {
	answer, err := c.QueryCeph(ctx, "pools")
	if err != nil {
		return nil, err
	}
	var pools []struct {
		Name string `json:"pool_name"`
	}
	err = json.Unmarshal(answer, &pools)
	var out []string
	for _, p := range pools {
		out = append(out, p.Name)
	}
	return out, err
}

func jobNames() lister {
	return listerFor((*client.Client).Replications, func(r api.Replication) string {
		return withDescription(r.ID, r.Source+" to "+r.Target)
	})
}

func methodNames() lister {
	return listerFor((*client.Client).FenceMethods, func(f api.HAFenceMethod) string {
		_, name, _ := strings.Cut(f.Method, ": ")
		return withDescription(name, f.Node)
	})
}

func ruleNames(ctx context.Context, c *client.Client, _ []string, _ string) ([]string, error) {
	rules, err := c.Rules(ctx)
	var out []string
	for _, r := range rules.List {
		out = append(out, withDescription(r.ID, r.Type))
	}
	return out, err
}

func tokenNames(ctx context.Context, c *client.Client, _ []string, _ string) ([]string, error) {
	users, err := c.Users(ctx)
	if err != nil {
		return nil, err
	}
	var out []string
	for _, u := range users {
		tokens, err := c.Tokens(ctx, u.ID)
		if err != nil {
			return nil, err
		}
		for _, t := range tokens {
			out = append(out, withDescription(u.ID+"!"+t.Name, t.Comment))
		}
	}
	return out, nil
}

// volumeNames lists the storages or, after a prefix such as "nas:", that storage's volumes.
func volumeNames(ctx context.Context, c *client.Client, args []string, word string) ([]string, error) {
	storage, _, chosen := strings.Cut(word, ":")
	if !chosen {
		list, err := c.Storages(ctx, client.LocalNode)
		var out []string
		for _, s := range list {
			out = append(out, s.Storage+":")
		}
		return out, err
	}
	volumes, err := c.Content(ctx, client.LocalNode, storage)
	var out []string
	for _, v := range volumes {
		out = append(out, withDescription(v.ID, units.FormatBytes(v.Size)))
	}
	return out, err
}

func backupNames(ctx context.Context, c *client.Client, _ []string, word string) ([]string, error) {
	var f client.BackupFilter
	if storage, _, chosen := strings.Cut(word, ":"); chosen {
		f.Storage = storage
	}
	all, _, err := c.Backups(ctx, f)
	var out []string
	for _, b := range all {
		out = append(out, withDescription(b.ID, b.Notes))
	}
	return out, err
}

// queryGuest calls list for the guest whose ID is the first argument.
func queryGuest[T any](
	ctx context.Context, c *client.Client, args []string, list func(
		c *client.Client, ctx context.Context, node string, id model.VMID,
	) (T, error),
) (found T, err error) {
	if len(args) == 0 {
		return found, nil
	}
	id, err := model.ParseVMID(args[0])
	if err != nil {
		return found, err
	}
	g, err := c.Guest(ctx, id)
	if err != nil {
		return found, err
	}
	return list(c.For(g.Kind()), ctx, g.Node, id)
}

func snapshotNames(ctx context.Context, c *client.Client, args []string, _ string) ([]string, error) {
	list, err := queryGuest(ctx, c, args, (*client.Client).Snapshots)
	var out []string
	for _, s := range list {
		if s.Name != "current" { // the running state, not a snapshot
			out = append(out, withDescription(s.Name, s.Description))
		}
	}
	return out, err
}

func diskNames(ctx context.Context, c *client.Client, args []string, _ string) ([]string, error) {
	cfg, err := queryGuest(ctx, c, args, (*client.Client).StoredConfig)
	var out []string
	for _, key := range slices.Sorted(maps.Keys(cfg.Values)) {
		if slices.Contains([]string{"virtio", "scsi", "sata", "ide", "efidisk", "tpmstate", "rootfs", "mp"},
			strings.TrimRight(key, "0123456789")) {
			out = append(out, withDescription(key, cfg.Values[key]))
		}
	}
	return out, err
}

// optionWords returns "NAME=" for each cluster option.
func optionWords() []string {
	words := api.OptionKeys()
	for i := range words {
		words[i] += "="
	}
	return words
}

// factorNames lists the IDs of the second factors of the user in the first argument.
func factorNames(ctx context.Context, c *client.Client, args []string, _ string) ([]string, error) {
	if len(args) == 0 {
		return nil, nil
	}
	list, err := c.Factors(ctx, args[0])
	var out []string
	for _, f := range list {
		out = append(out, withDescription(f.ID, f.Description))
	}
	return out, err
}
