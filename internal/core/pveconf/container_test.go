package pveconf

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
)

const containerFile = `#a web server
arch: amd64
features: nesting=1,mount=nfs;cifs
hostname: web
memory: 1024
mp0: tank:vm-200-disk-1,mp=srv/data/,replicate=0,size=8G
mp1: /mnt/share,mp=/share,ro=1
net0: name=eth0,bridge=vmbr0,gw=192.0.2.1,hwaddr=bc:24:11:00:00:01,ip=192.0.2.7/24,tag=5,type=veth
rootfs: nas:200/vm-200-disk-0.raw,size=4G
unprivileged: 1
unused0: nas:200/vm-200-disk-2.raw
lxc.cap.drop:
lxc.cap.drop = sys_time
lxc.apparmor.profile: generated

[pve:pending]
delete: mp1
swap: 0
`

func parseContainer(t *testing.T) *Guest {
	t.Helper()
	g, err := ParseAt(model.CT.ConfigKey("n1", 200), []byte(containerFile))
	if err != nil {
		t.Fatal(err)
	}
	return g
}

func TestAContainerFileIsReadAndPrintedUnchanged(t *testing.T) {
	g := parseContainer(t)
	if got := string(g.Clone().Bytes()); got != containerFile {
		t.Errorf("printed as\n%s", got)
	}
	c := g.Container()
	got := []any{
		g.Kind(), g.Name(), g.MemoryMiB(), g.OwnDisks(), g.Unused(), g.Nets()[0].MAC, g.Nets()[0].Tag,
		c.Mounts[0].Path, c.Mounts[1].Path, c.Mounts[1].NoReplicate, c.Mounts[2].Bind(), c.NICs[0].IP, c.Features.Mount,
	}
	want := []any{
		model.CT, "web", int64(1024),
		[]Prop{{"rootfs", "nas:200/vm-200-disk-0.raw"}, {"mp0", "tank:vm-200-disk-1"}},
		[]Prop{{"unused0", "nas:200/vm-200-disk-2.raw"}},
		"BC:24:11:00:00:01", 5, "/", "/srv/data", true, true, "192.0.2.7/24",
		[]string{"nfs", "cifs"},
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	p, err := g.Pending()
	if err != nil || p.Set.Container().SwapMiB != 0 || len(p.Delete) != 1 || p.Delete[0].Key != "mp1" {
		t.Errorf("pending changes are %+v, %v", p, err)
	}
}

func TestARollbackKeepsTheOrderOfRawKeys(t *testing.T) {
	g := parseContainer(t)
	want := g.Container().Raw
	for _, err := range []error{
		g.AddSnapshot("before", time.Unix(1, 0), ""), g.CommitSnapshot("before"), g.AddRaw("lxc.init.cwd", "/srv"),
		g.Rollback("before"),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	again, err := ParseContainer(g.Bytes())
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(want, again.Container().Raw); diff != "" || len(want) != 3 {
		t.Errorf("raw keys %v: %s", want, diff)
	}
	if strings.Contains(string(g.Bytes()), "pve:pending") {
		t.Error("the pending changes survived the rollback")
	}
}

func TestInvalidContainerValuesAreRefused(t *testing.T) {
	for _, c := range [][3]string{
		{"scsi0", "nas:1", "unknown container configuration option"},
		{"lxc.hook.mount", "/bin/true", "editing the container's configuration file"},
		{"mp256", "nas:1,mp=/a", "use mp0 to mp255"},
		{"mp0", "nas:1", "mp is missing"},
		{"mp0", "nas:1,mp=/", "not a mount path"},
		{"mp0", "nas:1,mp=/a/../../etc", "not a mount path"},
		{"rootfs", "/srv/../etc", "not a volume"},
		{"dev0", "/etc/shadow", "not a device"},
		{"net0", "bridge=vmbr0", "name is missing"},
		{"mp0", "/srv,mp=/a,idmap=u:0:5:2;u:9:6:1", "do not overlap"},
		{"mp0", "/srv,mp=/a,idmap=u:0:4294967295:1", "not an ID map"},
		{"net0", "name=../x", "not an interface name"},
		{"hostname", "a b", "not a host name"},
		{"timezone", "../../etc/shadow", "not a time zone"},
		{"entrypoint", "/bin/sh\nlxc.hook.mount=x", "line breaks"},
		{"env", "A=1\x00b c", "not a variable"},
		{"memory", "8", "from 16"},
	} {
		if err := NewGuest(model.CT).Set(c[0], c[1]); err == nil || !strings.Contains(err.Error(), c[2]) {
			t.Errorf("%s=%q: got %v, want %q", c[0], c[1], err, c[2])
		}
	}
}

func TestProxmoxVEEnvironmentLinesMapToEnvOption(t *testing.T) {
	const file = "hostname: app\nlxc.environment.runtime: PATH=/bin\nlxc.environment.runtime = a.b=c d\n" +
		"lxc.init.cwd: /\n"
	g, err := ParseContainer([]byte(file))
	if err != nil {
		t.Fatal(err)
	}
	if env, _ := g.Get("env"); env != "PATH=/bin\x00a.b=c d" || len(g.Container().Raw) != 1 ||
		string(g.Bytes()) != file {
		t.Errorf("env is %q, and the file\n%s", env, g.Bytes())
	}
	if err := g.Set("env", "A=1"); err != nil || string(g.Bytes()) != "hostname: app\nenv: A=1\nlxc.init.cwd: /\n" {
		t.Errorf("after a change: %v\n%s", err, g.Bytes())
	}
}

func TestOptionsIgnoredByProxmoxVEAreAcceptedAndListed(t *testing.T) {
	g, err := ParseContainer([]byte("unprivileged: 1\nfeatures: nesting=1,mknod=1\nrootfs: nas:a,acl=0,quota=1\n" +
		"mp0: volume=nas:1,mp=/data,acl=0,quota=0\nmp1: /srv,mp=/b,idmap=passthrough,keepattrs=1," +
		"mountoptions=discard\n" +
		"net0: name=eth0,gw=192.0.2.1\ndev0: /dev/kvm,gid=100000\n" +
		"lxc.cgroup.cpu.shares: 5\nlxc.cgroup.devices.allow: a\n"))
	if err != nil {
		t.Fatal(err)
	}
	got := Unsupported(g)
	for _, l := range Unmet(g) {
		got = append(got, l.What)
	}
	if diff := cmp.Diff([]string{"net0: gw", "rootfs: quota", "mp1: discard", "lxc.cgroup.cpu.shares"},
		got); diff != "" {
		t.Error(diff)
	}
}
