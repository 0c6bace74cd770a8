package server_test

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

const (
	createCT   = "POST /nodes/n1/lxc vmid=300&ostemplate=tpl:vztmpl/d.tar.zst&"
	editCT     = "PUT /nodes/n1/lxc/200/config "
	cloneCT    = "POST /nodes/n1/lxc/200/clone newid=300"
	rollBackCT = "POST /nodes/n1/lxc/200/snapshot/one/rollback"
	reassignCT = "POST /nodes/n1/lxc/200/move_volume volume=mp0&target-vmid="
	pullCT     = "GET /sauh/nodes/n1/lxc/200/file?path=/a"
	pushCT     = "PUT /sauh/nodes/n1/lxc/200/file?path=/a text"
	bindMount  = "mp0=/srv,mp=/data"
)

// containerFixture is a permissionFixture with container 200, an unprivileged container 201 and a privileged one, 202.
type containerFixture struct {
	*permissionFixture
	n *demotest.Node
}

// permissionFixture is a server whose user joe@pve has the privileges that a test grants.
type permissionFixture struct {
	srv http.Handler
	db  *access.Database
	// changes returns a value that differs after each change.
	changes func() string
}

func newPermissionFixture(backend server.Backend, changes func() string) *permissionFixture {
	db := &access.Database{}
	backend.Access = readOnlyAccess{backend.Access, db}
	return &permissionFixture{srv: server.New(backend, server.Options{}), db: db, changes: changes}
}

func newContainerFixture(t *testing.T) *containerFixture {
	n := demotest.New(t)
	n.BootContainer()
	n.PlanOnly = true
	n.Put(model.CT.ConfigKey("n1", 201), "unprivileged: 1\n")
	n.Put(model.CT.ConfigKey("n1", 202), "unprivileged: 0\n")
	testutil.Must(t,
		n.Backend.Containers.Push(t.Context(), 200, api.ContainerFile{Path: "/a"}, strings.NewReader("text")))
	return &containerFixture{newPermissionFixture(n.Backend, n.Fingerprint), n}
}

// configure resets container 200 and adds settings, separated by spaces: KEY=VALUE, pending:KEY=VALUE (an empty value
// is a pending deletion), or snapshot:KEY=VALUE for its snapshot only.
func (b *containerFixture) configure(settings string) {
	sections := map[string]string{"": demotest.ContainerConfig, "snapshot": demotest.ContainerConfig}
	for setting := range strings.FieldsSeq(settings) {
		key, value, _ := strings.Cut(setting, "=")
		section, name, found := strings.Cut(key, ":")
		if !found {
			section, name = "", key
		}
		if section == "pending" && value == "" {
			name, value = "delete", name
		}
		sections[section] = regexp.MustCompile("(?m)^"+name+": .*\n").ReplaceAllString(sections[section], "") +
			name + ": " + value + "\n"
	}
	b.n.Put(model.CT.ConfigKey("n1", 200),
		sections[""]+"\n[pve:pending]\n"+sections["pending"]+"\n[one]\nsnaptime: 1\n"+sections["snapshot"])
}

// grant gives joe@pve exactly these privileges, each written as PATH:PRIVILEGE, or all for "".
func (b *permissionFixture) grant(t *testing.T, grants []string) {
	t.Helper()
	lines := "user:joe@pve:1:\n"
	for i, grant := range grants {
		if path, privilege, ok := strings.Cut(grant, ":"); ok {
			lines += fmt.Sprintf("role:R%d:%s:\nacl:1:%s:joe@pve:R%[1]d:\n", i, privilege, path)
		} else {
			lines += "acl:1:/:joe@pve:Administrator:\n"
		}
	}
	config, warnings := access.Parse([]byte(lines))
	if len(warnings) > 0 {
		t.Fatal(warnings)
	}
	b.db.Config = config
}

// want sends "METHOD PATH FORM". A request must succeed, or be forbidden with the refusal and change nothing.
func (b *permissionFixture) want(t *testing.T, user, line, refusal, context string) {
	t.Helper()
	method, rest, _ := strings.Cut(line, " ")
	path, form, _ := strings.Cut(rest, " ")
	before := b.changes()
	got := sendAs(b.srv, user, method, path, form)
	refused := got.Code == http.StatusForbidden && strings.Contains(got.Body.String(), refusal) &&
		b.changes() == before
	if refusal == "" && got.Code != http.StatusOK || refusal != "" && !refused {
		t.Errorf("%s as %s (%s): got %d %s, want the refusal %q", line, user, context, got.Code, got.Body, refusal)
	}
}

func TestContainerRequestsNeedEachOfTheirPrivileges(t *testing.T) {
	const (
		create  = "/vms/300:VM.Allocate /vms/300:VM.Config.Disk /storage/tpl:Datastore.Audit "
		space   = " /storage/nas:Datastore.AllocateSpace"
		network = "/vms/200:VM.Config.Network "
		disk    = "/vms/200:VM.Config.Disk"
		bridge  = "/sdn/zones/localnetwork/vmbr0"
	)
	b := newContainerFixture(t)
	for line, needs := range map[string]string{
		createCT + "password=secret":      create + "/storage/local:Datastore.AllocateSpace",
		createCT + "storage=nas":          create + space,
		createCT + "storage=nas&rootfs=2": create + space,
		createCT + "rootfs=nas:2&start=1": create + space + " /vms/300:VM.PowerMgmt",
		createCT + "rootfs=nas:2&swap=0":  create + space + " /vms/300:VM.Config.Memory",
		editCT + "cores=2":                "/vms/200:VM.Config.CPU",
		editCT + "delete=cpulimit":        "/vms/200:VM.Config.CPU",
		editCT + "revert=swap":            "/vms/200:VM.Config.Memory",
		editCT + "hostname=a":             network,
		editCT + "nameserver=192.0.2.1":   network,
		editCT + "cmode=shell":            "/vms/200:VM.Config.Options",
		editCT + "startup=order=1":        "/vms/200:VM.Config.Options /:Sys.Modify,VM.Audit",
		editCT + "features=nesting=1":     "/vms/200:VM.Config.Options /vms/200:VM.Allocate",
		editCT + "mp0=nas:1,mp=/a":        disk + space,
		editCT + "mp0=mp=/a,volume=nas:1": disk + space,

		editCT + "mp0=nas:200/vm-200-disk-1.raw,mp=/a": disk,
		editCT + "mp0=nas:201/vm-201-disk-1.raw,mp=/a": disk + " /storage/nas:Datastore.Audit /vms/201:VM.Config.Disk",
		editCT + "net1=name=eth1,bridge=vmbr0":         network + bridge + ":SDN.Use",
		editCT + "net1=name=eth1,bridge=vmbr0,tag=5":   network + bridge + "/5:SDN.Use",

		cloneCT:            "/vms/200:VM.Clone /vms/300:VM.Allocate " + bridge + ":SDN.Use" + space,
		reassignCT + "201": disk + space + " /vms/201:VM.Config.Disk",
		rollBackCT:         "/vms/200:VM.Snapshot.Rollback",
		pullCT:             "/vms/200:VM.GuestAgent.Unrestricted",
		pushCT:             "/vms/200:VM.GuestAgent.Unrestricted",

		"PUT /nodes/n1/lxc/200/resize disk=rootfs&size=9G":             disk + space,
		"POST /nodes/n1/lxc/200/move_volume volume=rootfs&storage=nas": disk + space,
		"POST /nodes/n1/lxc/200/migrate target=n2&target-storage=nas":  disk + space + " /vms/200:VM.Migrate",
	} {
		all := strings.Fields(needs)
		b.configure("mp0=nas:200/vm-200-disk-1.raw,mp=/data snapshot:memory=64")
		b.grant(t, all)
		b.want(t, "joe@pve", line, "", "with "+needs)
		for i, missing := range all {
			b.grant(t, slices.Delete(slices.Clone(all), i, i+1))
			b.want(t, "joe@pve", line, "Permission check failed", "without "+missing)
		}
	}
}

func TestOnlyRootCanGiveContainerHostAccess(t *testing.T) {
	const (
		privileged   = "unprivileged=0 snapshot:unprivileged=0 "
		ofPrivileged = "of a privileged container"
		mode         = "can create a privileged container"
		bind         = "the bind mount 'mp0'"
		features     = "features other than nesting"
		volume       = "mp0=nas:200/vm-200-disk-1.raw,mp=/data"
	)
	b := newContainerFixture(t)
	b.grant(t, []string{""})
	for _, c := range []struct{ has, line, refusal string }{
		{"", createCT + "unprivileged=1&features=nesting=1,keyctl=0", ""},
		{"", createCT + "unprivileged=0", mode},
		{"", createCT + bindMount, bind},
		{"", createCT + "mp0=mp=/data,volume=/srv", bind},
		{"", createCT + "rootfs=/srv", "the bind mount 'rootfs'"},
		{"", createCT + "dev0=/dev/net/tun", "'dev0'"},
		{"", createCT + "hookscript=nas:snippets/a", "'hookscript'"},
		{"", createCT + "features=keyctl=1", features},
		{"", createCT + "features=mount=nfs", features},
		{"", createCT + "mp0=nas:202/vm-202-disk-0.raw,mp=/a", "use the volumes of privileged container 202"},
		{"", "POST /nodes/n1/lxc vmid=300&ostemplate=/root/a.tar", "other than STORAGE:vztmpl/NAME"},
		{"", "POST /nodes/n1/lxc vmid=300&ostemplate=nas:vztmpl/../a.tar", "other than STORAGE:vztmpl/NAME"},

		{"", editCT + "unprivileged=1", ""},
		{"", editCT + "unprivileged=0", mode},
		{"", editCT + "delete=unprivileged", mode},
		{"", editCT + bindMount, bind},
		{"", editCT + "dev0=/dev/net/tun", "'dev0'"},
		{"", editCT + "features=fuse=1", features},
		{"", editCT + "unused0=nas:202/vm-202-disk-0.raw", "use the volumes of privileged container 202"},
		{"", "PUT /nodes/n1/qemu/101/config scsi0=nas:202/vm-202-disk-0.raw", "privileged container 202"},
		{"", editCT + "mp0=nas:101/vm-101-disk-0.raw,mp=/a", "not created for a guest of type lxc"},
		{"", createCT + "mp0=nas:300/vm-300-disk-0.raw,mp=/a", "not created for a guest of type lxc"},
		{"", "PUT /nodes/n1/qemu/101/config scsi0=nas:200/vm-200-disk-0.raw", "not created for a guest of type qemu"},
		{"", editCT + "mp0=nas:iso/a.iso,mp=/a", "not created for a guest of type lxc"},
		{"", editCT + "mp0=nas:201/vm-201-disk-0.raw,mp=/a", ""},
		{"lxc.hook.mount=/bin/true", editCT + "env=A=b", "with LXC hooks"},
		{"lxc.signal.halt=SIGTERM lxc.init.uid=33 lxc.init.groups=44", cloneCT, ""},
		{bindMount, editCT + "memory=64&" + bindMount, ""},
		{bindMount + ",ro=1", editCT + bindMount, bind},
		{bindMount, editCT + "mp0=nas:1,mp=/data", bind},
		{bindMount, editCT + "delete=mp0", bind},
		{bindMount + " pending:mp0=", editCT + "revert=mp0", bind},
		{bindMount + " pending:mp0=", editCT + bindMount, bind},
		{"pending:" + bindMount, editCT + "revert=mp0", bind},
		{"hookscript=nas:snippets/a", editCT + "delete=hookscript", "'hookscript'"},
		{"lock=backup", editCT + "delete=lock", "'lock'"},
		{"features=keyctl=1", editCT + "features=nesting=1,keyctl=1", ""},
		{"features=keyctl=1", editCT + "features=nesting=1", features},
		{"features=keyctl=1", editCT + "delete=features", features},
		{privileged, editCT + "memory=64", ""},
		{privileged, editCT + "features=nesting=1", ofPrivileged},
		{privileged, editCT + "cmode=shell", ofPrivileged},
		{privileged, editCT + "entrypoint=/bin/sh", ofPrivileged},
		{privileged, editCT + "env=A=b", ofPrivileged},
		{privileged, editCT + volume, ofPrivileged},

		{"features=nesting=1", cloneCT, ""},
		{privileged, cloneCT, mode},
		{bindMount, cloneCT, bind},
		{"dev0=/dev/net/tun", cloneCT, "'dev0'"},
		{"hookscript=nas:snippets/a", cloneCT, "'hookscript'"},
		{"features=mknod=1", cloneCT, features},
		{"lxc.cap.drop=", cloneCT, "'lxc.cap.drop'"},
		{"snapshot:lxc.cap.drop=", cloneCT + "&snapname=one", "'lxc.cap.drop'"},

		{bindMount + " snapshot:" + bindMount, rollBackCT, ""},
		{privileged, rollBackCT, ""},
		{"snapshot:unprivileged=0", rollBackCT, mode},
		{"snapshot:" + bindMount, rollBackCT, bind},
		{"snapshot:features=keyctl=1", rollBackCT, features},
		{"snapshot:lxc.cap.drop=", rollBackCT, "'lxc.cap.drop'"},
		{"lxc.cap.drop=mknod", rollBackCT, "'lxc.cap.drop'"},

		{volume, reassignCT + "201", ""},
		{volume, reassignCT + "202", "reassign the volumes of privileged container 202"},
		{privileged + volume, reassignCT + "201", "reassign the volumes of privileged container 200"},
		{bindMount, reassignCT + "201", bind},

		{privileged, pullCT, "copy files of privileged container 200"},
		{privileged, pushCT, "copy files of privileged container 200"},
	} {
		b.configure(c.has)
		b.want(t, "joe@pve", c.line, c.refusal, c.has)
		b.configure(c.has)
		b.want(t, access.Root, c.line, "", c.has)
	}
}
