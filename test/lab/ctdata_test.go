//go:build lab

package labtest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/lab/image"
	"sauh.dev/sauh/internal/testutil"
)

// dataContainer is a container with random files on rootfs and mp0.
type dataContainer struct {
	r  *testLab
	id model.VMID
	// sums are the checksums that the files must have.
	sums string
}

// newDataContainer starts container 200 on n1, with its volumes on a storage.
func newDataContainer(r *testLab, storage string) *dataContainer {
	t := r.t
	t.Helper()
	probe := testutil.Value(binary("SAUH_GUEST_BIN", "sauh-guest"))(t)
	template, err := image.Template(t.Context(), image.Options{Guest: probe})
	if errors.Is(err, image.ErrNoBusyBox) {
		t.Skip(err)
	}
	cache := filepath.Join(r.NAS(), "template", "cache")
	testutil.Must(t,
		errors.Join(err, os.MkdirAll(cache, 0o755), image.Copy(filepath.Join(cache, "data.tar.gz"), template)))
	r.Must("n1", "storage set nas --content images,rootdir,vztmpl --format qcow2")
	upid := testutil.Value(r.API("n1").CreateGuest(r.ctx(waitTimeout), "n1", api.CreateGuestRequest{
		VMID: 200, Start: true, Container: &api.ContainerSource{Template: "nas:vztmpl/data.tar.gz"},
		Params: map[string]string{
			"hostname": "data", "memory": "128", "rootfs": storage + ":0.25", "mp0": storage + ":0.0625,mp=/data",
			"net0": "name=eth0,bridge=vmbr0,ip=10.10.1.200/24",
		},
	}))(t)
	c := &dataContainer{r: r, id: 200}
	c.wait(upid)
	c.write("first", 8<<20)
	return c
}

func (c *dataContainer) wait(upid string) {
	c.r.t.Helper()
	(&guest{r: c.r, id: c.id}).task(func(context.Context, *client.Client) (string, error) { return upid, nil })
}

func (c *dataContainer) sh(script string) string {
	c.r.t.Helper()
	return c.r.Shell("n3", fmt.Sprintf("sauh ct exec %s -- sh -c '%s' </dev/null", c.id, script))
}

const dataSums = "md5sum /*.bin /data/*.bin"

// write adds a file to each volume. It does not sync the files, because the operations under test must do that.
func (c *dataContainer) write(name string, bytes int) {
	c.r.t.Helper()
	c.sums = c.sh(fmt.Sprintf("for d in / /data/; do head -c %d /dev/urandom >${d}%s.bin; done; %s",
		bytes, name, dataSums))
}

// mustHaveData checks the files, and that the container runs on the node and can write.
func (c *dataContainer) mustHaveData(node string) {
	c.r.t.Helper()
	c.r.Eventually(fmt.Sprintf("CT %s runs on %s", c.id, node), waitTimeout, func() error {
		g, err := c.r.API("n3").Guest(c.r.ctx(waitTimeout), c.id)
		if err == nil && (g.Node != node || g.Status != "running") {
			err = fmt.Errorf("it is %s on %s", g.Status, g.Node)
		}
		return err
	})
	if got := c.sh("touch /touched /data/touched && " + dataSums); got != c.sums {
		c.r.t.Fatalf("CT %s has\n%s\nwant\n%s", c.id, got, c.sums)
	}
}

func (c *dataContainer) sizeMiB(path string) int {
	c.r.t.Helper()
	lines := strings.Split(c.sh("df -Pm "+path), "\n")
	return testutil.Value(strconv.Atoi(strings.Fields(lines[len(lines)-1])[1]))(c.r.t)
}

// beginMigration starts a migration, by restart if the container runs, and returns its task.
func (c *dataContainer) beginMigration(from, to string, limitKiB int64) string {
	c.r.t.Helper()
	request := api.MigrateRequest{Target: to, Restart: true, BandwidthKiB: limitKiB}
	return testutil.Value(c.r.API("n3").For(model.CT).Migrate(c.r.ctx(waitTimeout), from, c.id, request))(c.r.t)
}

// migrate returns the task's log.
func (c *dataContainer) migrate(from, to string) string {
	c.r.t.Helper()
	upid := c.beginMigration(from, to, 0)
	c.wait(upid)
	log := c.r.Must("n3", "task log "+upid).out
	c.r.t.Log(log)
	return log
}

// mustHaveSentOnlyChanges checks the log of a migration for which 256 KiB had changed.
func (c *dataContainer) mustHaveSentOnlyChanges(log string) {
	c.r.t.Helper()
	last := regexp.MustCompile(`copied ([0-9.]+) ?(\w+) after the shutdown`).FindAllStringSubmatch(log, -1)
	for _, m := range last {
		if n, _ := strconv.ParseFloat(m[1], 64); m[2] == "MiB" && n > 16+4 || m[2] == "GiB" {
			c.r.t.Errorf("%s, of more than 32 MiB of which 256 KiB had changed", m[0])
		}
	}
	if len(last) != 2 || !strings.Contains(log, "downtime: ") {
		c.r.t.Error("the log lacks the last changes or the downtime")
	}
}

func (c *dataContainer) mustLeaveNothing(node, storage string) {
	c.r.t.Helper()
	c.r.Eventually("the volumes on "+node+" are gone", waitTimeout, func() error {
		if left := c.r.Must(node, "storage content "+storage+" --node "+node).out; strings.Contains(left, "vm-200") {
			return errors.New(left)
		}
		return nil
	})
}

// addOwnStorage adds the directory storage own, which is not shared.
func addOwnStorage(r *testLab) {
	r.t.Helper()
	for _, node := range nodes() {
		r.Shell(node, "mkdir -p /var/lib/own /var/lib/vms")
	}
	r.Must("n1", "storage add dir own --path /var/lib/own --content rootdir --format qcow2")
	r.Must("n1", "storage add dir vms --path /var/lib/vms --content images")
}

func TestContainerDataSurvivesSnapshotsClonesResizesAndMoves(t *testing.T) {
	r := open(t)
	addOwnStorage(r)
	c := newDataContainer(r, "nas")
	c.sh("echo 0123 >/etc/machine-id")
	r.Must("n1", "ct snapshot 200 one")
	kept := c.sums
	c.write("second", 1<<20)

	r.Refused("n1", "ct clone 200 201", "only possible from a snapshot")
	r.Refused("n1", "ct clone 200 201 --snapname one --storage vms", "rootdir")
	r.Must("n1", "ct clone 200 201 --snapname one --storage own")
	r.Must("n1", "ct start 201")
	clone := &dataContainer{r: r, id: 201, sums: kept}
	clone.mustHaveData("n1")
	for _, identity := range []string{"hostname", "cat /etc/machine-id", "cat /sys/class/net/eth0/address"} {
		if got := clone.sh(identity); got == c.sh(identity) {
			t.Errorf("the clone has the same %s: %s", identity, got)
		}
	}
	r.Must("n1", "ct stop 201")

	r.Must("n1", "ct rollback 200 one --start")
	c.sums = kept
	c.mustHaveData("n1")
	r.Must("n1", "ct snapshots delete 200 one")

	if a := r.Sauh("n1", "ct disk resize 200 mp0 +64M"); strings.Contains(a.err, "CAP_SYS_RESOURCE") {
		t.Logf("online growth cannot be tested on this machine: %s", a)
	} else if got := c.sizeMiB("/data"); a.code != 0 || got < 100 {
		t.Errorf("/data has %d MiB after growing online to 128: %s", got, a)
	}
	r.Refused("n1", "ct disk move 200 mp0 --storage own", "running container")
	r.Must("n1", "ct shutdown 200")
	r.Must("n1", "ct disk resize 200 rootfs 512M")
	r.Must("n1", "ct disk resize 200 mp0 128M")
	r.Must("n1", "ct disk move 200 mp0 --storage own --delete")
	r.Must("n1", "ct set 201 --delete mp0")
	r.Must("n1", "ct disk reassign 200 mp0 201 --as mp1")
	r.Must("n1", "ct disk reassign 201 mp1 200 --as mp0")
	r.Must("n1", "ct template 200")
	r.Must("n1", "ct clone 200 202")
	if conf := r.Must("n1", "ct config 202").out; !strings.Contains(conf, "base-200-disk-0") {
		t.Errorf("the clone is not linked:\n%s", conf)
	}
	r.Refused("n1", "ct start 200", "is a template")
	r.Refused("n1", "ct set 200 --set template=0", "base volume")
	r.Must("n1", "ct start 202")
	c.id = 202
	c.mustHaveData("n1")
	if root, data := c.sizeMiB("/"), c.sizeMiB("/data"); root < 400 || data < 100 {
		t.Errorf("/ and /data have %d and %d MiB after growing to 512 and 128", root, data)
	}
}

func TestContainerClonesAndTemplatesReachOtherNodes(t *testing.T) {
	r := open(t)
	addOwnStorage(r)
	c := newDataContainer(r, "own")
	r.Must("n1", "ct set 200 --set template=1")
	r.Refused("n1", "ct migrate 200 --to n2 --restart", "--revert template")
	r.Must("n1", "ct set 200 --revert template")
	r.Must("n1", "ct suspend 200")
	for _, command := range []string{"ct status 200", "ct list"} {
		if out := r.Must("n1", command).out; !strings.Contains(out, "running (paused)") {
			t.Errorf("%s does not show that the container is paused:\n%s", command, out)
		}
	}
	r.Must("n1", "ct resume 200")
	r.Must("n1", "ct shutdown 200")

	r.Must("n1", "ct clone 200 201 --storage nas --target n2")
	r.Must("n1", "ct template 201")
	r.Must("n1", "ct migrate 201 --to n3")
	r.Must("n1", "ct clone 201 202 --target n1")
	r.Must("n1", "ct start 202")
	c.id = 202
	c.mustHaveData("n1")
	r.Refused("n1", "ct destroy 201", "linked clones")

	r.Must("n1", "ct shutdown 202")
	r.Shell("n1", "mkdir /srv/nas/second")
	r.Must("n1", "storage add dir second --path /srv/nas/second --shared")
	r.Must("n1", "storage migrate nas second")
	r.Must("n1", "ct start 202")
	c.mustHaveData("n1")

	r.Must("n1", "vm create 100 --memory 64 --virtio0 nas:1 --sata0 nas:1")
	r.Must("n1", "vm template 100")
	r.Must("n1", "vm migrate 100 --to n2")
	r.Refused("n1", "vm start 100", "is a template")
}

func TestContainerMigratesWithOnlyTheLastChangesAsDowntime(t *testing.T) {
	r := open(t)
	addOwnStorage(r)
	c := newDataContainer(r, "own")
	// At a random time after the first mount, ext4 zeroes up to 16 MiB of inode tables, which also count as changes.
	c.write("old", 24<<20)
	c.sh("sync")
	c.write("cached", 256<<10)
	r.Refused("n1", "ct migrate 200 --to n2", "--restart")
	r.Refused("n1", "ct migrate 200 --to n2 --restart --targetstorage vms", "rootdir")
	log := c.migrate("n1", "n2")
	c.mustHaveData("n2")
	c.mustLeaveNothing("n1", "own")
	c.mustHaveSentOnlyChanges(log)

	// The bandwidth limit holds these migrations in their first pass.
	slow := func() string {
		upid := c.beginMigration("n2", "n1", 64)
		r.Eventually("the target has a volume", waitTimeout, func() error {
			if content := r.Must("n1", "storage content own --node n1").out; !strings.Contains(content, "vm-200") {
				return errors.New(content)
			}
			return nil
		})
		return upid
	}
	boot := c.sh("cut -d\\  -f22 /proc/1/stat")
	r.Must("n2", "task cancel "+slow())
	c.mustLeaveNothing("n1", "own")
	r.Eventually("the container is unlocked", waitTimeout, func() error {
		return r.asError("n2", "ct disk rescan 200")
	})
	slow()
	r.Signal("n2", agentUnit, syscall.SIGKILL)
	c.mustLeaveNothing("n1", "own")
	r.Eventually("the container is unlocked", waitTimeout, func() error {
		return r.asError("n2", "ct disk rescan 200")
	})
	if now := c.sh("cut -d\\  -f22 /proc/1/stat"); now != boot {
		t.Errorf("the container was restarted: its init started at %s, then at %s", boot, now)
	}

	r.Must("n2", "ct snapshot 200 one")
	kept := c.sums
	c.write("third", 1<<20)
	c.migrate("n2", "n1")
	c.mustHaveData("n1")
	r.Must("n1", "ct shutdown 200")
	c.migrate("n1", "n3")
	r.Must("n3", "ct rollback 200 one --start")
	c.sums = kept
	c.mustHaveData("n3")
	c.mustLeaveNothing("n1", "own")
}

func TestContainerIsStartedAgainIfItsAgentDiesDuringTheDowntime(t *testing.T) {
	r := open(t)
	addOwnStorage(r)
	c := newDataContainer(r, "own")
	// with a snapshot, the volumes are copied during the downtime, which the bandwidth limit prolongs
	r.Must("n1", "ct snapshot 200 one")
	upid := c.beginMigration("n1", "n2", 64)
	r.Eventually("the container is down", waitTimeout, func() error {
		if log := r.Must("n1", "task log "+upid).out; !strings.Contains(log, "copying own:") {
			return errors.New(log)
		}
		return nil
	})
	r.Signal("n1", agentUnit, syscall.SIGKILL)
	c.mustHaveData("n1")
	c.mustLeaveNothing("n2", "own")
}
