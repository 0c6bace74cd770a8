//go:build lab

package labtest

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/lab"
)

func TestContainerWithRawVolumesKeepsItsSnapshotsAndClonesByReflink(t *testing.T) {
	r := open(t)
	if r.Shell("n1", "stat -f -c %T "+lab.LocalPath) != "xfs" {
		t.Skip("needs XFS and loop devices on the host")
	}
	r.Must("n1", "storage add dir own --content rootdir --format raw --path "+lab.LocalPath)
	r.Shell("n2", "mkdir /var/lib/plain")
	r.Must("n2", "storage add dir plain --content rootdir --nodes n2 --path /var/lib/plain")
	c := newDataContainer(r, "own")
	r.Must("n1", "ct snapshot 200 one")
	first := c.sums
	c.write("second", 1<<20)
	r.Must("n1", "ct shutdown 200")
	r.Must("n1", "ct disk resize 200 rootfs 512M")
	r.Must("n1", "ct snapshot 200 two")
	r.Must("n1", "ct start 200")
	second := c.sums
	c.write("third", 1<<20)

	c.sh("touch /dev/not-restarted")
	r.Refused("n1", "ct migrate 200 --to n2 --restart --targetstorage plain", "no reflinks", "--targetstorage")
	c.sh("test -e /dev/not-restarted")
	c.migrate("n1", "n2")
	c.mustHaveData("n2")
	c.mustLeaveNothing("n1", "own")

	r.Must("n2", "ct clone 200 201 --snapname two")
	r.Must("n2", "ct shutdown 200")
	r.Refused("n2", "ct template 200", "snapshots")
	r.Refused("n2", "ct disk reassign 200 mp0 201 --as mp1", "snapshot")
	r.Must("n2", "ct disk move 200 mp0 --storage plain")
	r.Must("n2", "ct rollback 200 one --start")
	c.sums = first
	if c.mustHaveData("n2"); c.sizeMiB("/") > 256 {
		t.Errorf("/ has %d MiB after the rollback to 256", c.sizeMiB("/"))
	}
	r.Must("n2", "ct stop 200")
	r.Must("n2", "ct destroy 200")

	r.Must("n2", "ct template 201")
	r.Must("n2", "ct clone 201 202")
	if conf := r.Must("n2", "ct config 202").out; !strings.Contains(conf, "own:202/vm-202-disk-0.raw") {
		t.Errorf("the clone is not raw:\n%s", conf)
	}
	r.Must("n2", "ct destroy 201")
	r.Must("n2", "ct migrate 202 --to n1")
	r.Must("n1", "ct start 202")
	c.id, c.sums = 202, second
	c.mustHaveData("n1")
	for _, node := range []string{"n1", "n2"} {
		if left := r.Shell(node, "find "+lab.LocalPath+"/images -type f ! -name 'vm-202-*'"); left != "" {
			t.Errorf("%s keeps %s", node, left)
		}
	}
}
