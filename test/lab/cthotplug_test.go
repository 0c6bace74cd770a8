//go:build lab

package labtest

import (
	"strings"
	"testing"
)

func TestContainerHotplugsMountPointsAndNICs(t *testing.T) {
	r := open(t)
	c := r.ProbeContainer(139, "n1", map[string]string{"features": "nesting=1,mknod=1"})
	r.Must("n1", "storage set nas --content images,rootdir,vztmpl,backup")
	r.Must("n1", "ha add ct:139")
	r.Must("n1", "pct set 139 -mp1 nas:0.0625,mp=/a/b,backup=1 -mp2 volume=nas:0.0625,mp=/a,acl=0,quota=0")
	r.Must("n1", "ha remove ct:139")
	r.Shell("n1", "mkdir -p /tmp/shared && echo shared >/tmp/shared/file")
	set := func(options string) string { return r.Must("n1", "pct set 139 "+options).err }
	if notes := set("-mp0 /tmp/shared,mp=/shared -net1 name=eth1,bridge=vmbr0,ip=10.10.1.140/24 -delete net0 " +
		"-hostname renamed -dev0 /dev/loop-control"); notes != "" {
		t.Errorf("changes are pending: %s", notes)
	}
	const check = "cat /shared/file /a/b/file /etc/hostname; hostname; ls /dev/loop-control; " +
		"ls /sys/class/net | grep eth; ping -c1 -W9 10.10.1.2 >/dev/null"
	const want = "shared\nkept\nrenamed\nrenamed\n/dev/loop-control\neth1"
	c.MustPrint("echo kept >/a/b/file; touch /dev/before-reboot; "+check, want)
	if got := r.Shell("n1", "lxc-attach -n 139 -- hostname; lxc-ls"); !strings.Contains(got, "renamed\n139") {
		t.Errorf("LXC's tools print %q", got)
	}
	_, _ = c.TrySh("reboot -f") // the reboot kills the command
	r.Eventually("the container has rebooted", waitTimeout, func() error {
		_, err := c.TrySh("test ! -e /dev/before-reboot")
		return err
	})
	c.MustPrint(check, want)

	r.Must("n1", "vzdump 139 --storage nas --mode snapshot --compress 0")
	if got := r.Shell("n1", "tar -xOf /srv/nas/dump/vzdump-lxc-139-*.tar ./a/b/file"); got != "kept" {
		t.Errorf("the backup has %q", got)
	}
	notes := set("-delete mp0 -tty 1")
	for _, want := range []string{"tty is pending until `pct reboot 139`", "cannot release or change a mount point"} {
		if !strings.Contains(notes, want) {
			t.Errorf("the notes lack %q: %s", want, notes)
		}
	}
	c.Power("shutdown")
	c.MustLeaveNothing()
}
