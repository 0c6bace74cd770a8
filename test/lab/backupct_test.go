//go:build lab

package labtest

import (
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// newWritingContainer starts container 200, whose backups include mp0 but not mp1. It keeps appending numbers, each
// first to a file on rootfs and then to one on mp0.
func newWritingContainer(r *testLab, storage string) *dataContainer {
	r.t.Helper()
	c := newDataContainer(r, storage)
	mp0 := regexp.MustCompile(`\S+vm-200-disk\S+mp=/data\S*`).FindString(r.Must("n1", "pct config 200").out)
	r.Must("n1", "ct shutdown 200")
	r.Must("n1", "pct set 200 --mp0 "+mp0+" --mp1 "+storage+":0.02,mp=/cache,backup=0")
	r.Must("n1", "storage set nas --content images,rootdir,vztmpl,backup")
	r.Must("n1", "ct start 200")
	c.sh("mkdir -p /tmp; touch /cache/file /tmp/file /log /data/log; chown 33:34 /data/first.bin; ln /first.bin /link")
	c.sh(`setsid sh -c "i=0; while i=\$((i+1)); do echo \$i >>/log; echo \$i >>/data/log; usleep 1000; done" ` +
		">/dev/null 2>&1 &")
	c.mustKeepWriting()
	return c
}

func (c *dataContainer) mustKeepWriting() {
	c.r.t.Helper()
	before := c.sh("sync /log /data/log && wc -l </data/log")
	c.r.Eventually("the container writes", waitTimeout, func() error {
		if c.sh("sync /log /data/log && wc -l </data/log") == before {
			return errors.New("its log is not growing")
		}
		return nil
	})
}

// backUp returns the new backup's volume ID and the task's log.
func (c *dataContainer) backUp(storage string) (volume, log string) {
	c.r.t.Helper()
	a := c.r.Must("n1", fmt.Sprintf("backup create %s --storage %s", c.id, storage))
	latest := c.r.Must("n1", "api get /nodes/n1/tasks typefilter=vzdump limit=1").out
	upid := regexp.MustCompile(`UPID:[^"\s]+`).FindString(latest)
	return regexp.MustCompile(storage + `:backup/\S+`).FindString(a.out), c.r.Must("n1", "task log "+upid).out
}

// mustBeRestored checks a running copy of a writing container.
func (c *dataContainer) mustBeRestored(id model.VMID, node string) *dataContainer {
	c.r.t.Helper()
	restored := &dataContainer{r: c.r, id: id, sums: c.sums}
	restored.mustHaveData(node)
	var first, second int
	testutil.Value(fmt.Sscan(restored.sh("wc -l </log; wc -l </data/log"), &first, &second))(c.r.t)
	if second == 0 || first != second && first != second+1 {
		c.r.t.Errorf("the volumes are not from the same point in time: their logs have %d and %d lines", first, second)
	}
	got := restored.sh("stat -c %u:%g /data/first.bin; stat -c %h /link; ls /cache; test ! -e /etc/vzdump")
	if want := "33:34\n2\nlost+found"; got != want {
		c.r.t.Errorf("owner, links and excluded volume: got %q, want %q", got, want)
	}
	return restored
}

// This is the short backup test that `make test` runs.
func TestBackupsOfAContainerAndAVMRestoreOnAnotherNode(t *testing.T) {
	r := open(t)
	c := newWritingContainer(r, "nas")
	archive, _ := c.backUp("nas")
	c.mustKeepWriting()
	r.Must("n1", "ct stop 200")
	r.Must("n2", "pct restore 201 "+archive+" --unique --start")
	c.mustBeRestored(201, "n2")
	r.Must("n2", "ct stop 201")

	r.Shell("n1", "echo correct-horse | sauh storage add kopia repo --path /srv/nas/repo --shared")
	r.Must("n1", "qm create 150 --scsi0 nas:0.0625,format=raw --memory 64")
	r.randomDisk(8)
	want := r.diskSum(150, "scsi0")
	r.Must("n1", "qm start 150")
	r.Must("n2", "backup restore "+r.newBackup("n1", "150 --storage repo")+" 151 --unique")
	if got := r.diskSum(151, "scsi0"); got != want {
		t.Errorf("the restored disk has the checksum %s, want %s", got, want)
	}
}

func TestBackupOfARunningContainerRestores(t *testing.T) {
	r := open(t)
	c := newWritingContainer(r, "nas")
	r.Shell("n1", "echo correct-horse | sauh storage add kopia repo --path /var/lib/repo --nodes n1")

	archive, _ := c.backUp("nas")
	c.mustKeepWriting()
	r.Must("n2", "pct restore 201 "+archive+" --unique --start")
	restored := c.mustBeRestored(201, "n2")
	if mac := "cat /sys/class/net/eth0/address"; restored.sh(mac) == c.sh(mac) || restored.sh("ls /tmp") != "" {
		t.Error("the restored container has the same MAC address, or files in /tmp")
	}
	r.Must("n2", "ct stop 201")

	if _, log := c.backUp("repo"); strings.Contains(log, "only the changes") {
		t.Errorf("the first backup is incremental:\n%s", log)
	}
	c.write("second", 1<<20)
	images, log := c.backUp("repo")
	if !strings.Contains(log, "only the changes of mp0, rootfs") {
		t.Errorf("the second backup is not incremental:\n%s", log)
	}
	c.mustKeepWriting()
	r.Must("n1", "ct snapshot 200 after")
	r.Must("n1", "backup restore "+images+" 202 --unique --start --set rootfs=nas:0.5")
	if got := c.mustBeRestored(202, "n1").sizeMiB("/"); got < 400 {
		t.Errorf("rootfs has %d MiB after a restore to 512", got)
	}
	r.Must("n1", "ct stop 202")

	r.Refused("n1", "pct restore 200 "+images+" --force", "is running")
	r.Must("n1", "ct stop 200")
	stopped, _ := c.backUp("nas") // the file system's journal has not been replayed yet
	for _, volume := range []string{images, stopped} {
		r.Must("n1", "pct restore 200 "+volume+" --force --start")
		c.mustBeRestored(200, "n1").sh("rm /second.bin")
		r.Must("n1", "ct stop 200")
	}
	if a := r.Must("n1", "backup verify --boot "+images); !strings.Contains(a.out+a.err, "still running") {
		t.Errorf("boot test: %s", a)
	}
}

// beginSlowBackup returns the task of a backup that has begun to read.
func (c *dataContainer) beginSlowBackup(options string) string {
	c.r.t.Helper()
	out := c.r.Must("n1", "api post /nodes/n1/vzdump vmid=200 storage=nas "+options).out
	upid := regexp.MustCompile(`UPID:[^"\s]+`).FindString(out)
	if log := c.awaitLog(upid, "creating archive|ERROR"); strings.Contains(log, "ERROR") {
		c.r.t.Fatal(log)
	}
	return upid
}

func (c *dataContainer) awaitLog(upid, pattern string) (log string) {
	c.r.t.Helper()
	c.r.Eventually("the task's log matches "+pattern, waitTimeout, func() error {
		if log = c.r.Sauh("n1", "task log "+upid).out; !regexp.MustCompile(pattern).MatchString(log) {
			return errors.New(log)
		}
		return nil
	})
	return log
}

func (c *dataContainer) mustFailCleanly(upid, reason string) {
	c.r.t.Helper()
	if log := c.awaitLog(upid, "TASK"); !strings.Contains(log, reason) {
		c.r.t.Errorf("the log lacks %q:\n%s", reason, log)
	}
	c.mustBeReleased()
}

func (c *dataContainer) mustBeReleased() {
	c.r.t.Helper()
	c.r.Eventually("the backup is cleaned up", waitTimeout, func() error {
		left := c.r.Shell("n1", "sauh pct config 200 2>&1 | grep -v -e mp -e rootfs | grep -e lock -e agent; "+
			"sauh pct status 200 >/dev/null || echo no agent; pgrep -af '\"nb[d]\"'; "+
			"ls -l /proc/[0-9]*/fd 2>/dev/null | grep -e fleece -e scratch; sauh backup list | grep vzdump; true")
		if left != "" {
			return errors.New(left)
		}
		return nil
	})
}

func TestBackupFailuresDoNotHarmAContainer(t *testing.T) {
	r := open(t)
	c := newWritingContainer(r, "nas")

	c.beginSlowBackup("bwlimit=16")
	c.write("during", 4<<20)
	c.mustKeepWriting()
	r.Signal("n1", "sauh-agent", syscall.SIGKILL)
	c.mustBeReleased()
	c.mustKeepWriting()
	r.AwaitHealthy()

	r.Shell("n1", "mkdir -p /var/lib/tiny && mount -t tmpfs -o size=2M tiny /var/lib/tiny")
	r.Must("n1", "storage add dir tiny --path /var/lib/tiny --content images --nodes n1")
	upid := c.beginSlowBackup("bwlimit=1024 fleecing=enabled=1,storage=tiny")
	c.sh("dd if=/dev/urandom of=/first.bin bs=1M count=8 conv=notrunc,fsync 2>/dev/null")
	c.write("full", 1<<20)
	c.mustFailCleanly(upid, "scratch")
	c.mustKeepWriting()
	c.mustHaveData("n1")

	upid = c.beginSlowBackup("bwlimit=1024")
	c.sh("sync")
	r.Shell("n1", "echo 1 >/sys/fs/cgroup/sauh/guests/200/cgroup.kill")
	c.mustFailCleanly(upid, "stopped during the backup")

	r.Must("n1", "ct start 200")
	archive, _ := c.backUp("nas")
	r.Must("n1", "pct restore 201 "+archive+" --unique --start")
	(&dataContainer{r: r, id: 201, sums: c.sums}).mustHaveData("n1")
}

// proxmoxArchive creates an archive with GNU tar, as vzdump does, and returns its volume ID.
func (r *testLab) proxmoxArchive(id model.VMID, config, change string) string {
	r.t.Helper()
	_, template, _ := strings.Cut(r.probeTemplateVolume(), "/")
	name := fmt.Sprintf("vzdump-lxc-%s-2025_01_02-03_04_05.tar.zst", id)
	r.onHost(fmt.Sprintf(`mkdir -p tree/srv conf/etc/vzdump %[1]s/dump; tar xf %[1]s/template/cache/%[2]s -C tree
		echo served >tree/srv/file; printf '%[3]s' >conf/etc/vzdump/pct.conf; : >conf/etc/vzdump/pct.fw; %[4]s
		tar cpf - --one-file-system --sparse --numeric-owner --acls --xattrs -C conf ./etc/vzdump/pct.conf \
			./etc/vzdump/pct.fw -C ../tree ./ | zstd -q -1 >%[5]s`,
		r.NAS(), template, config, change, filepath.Join(r.NAS(), "dump", name)))
	return "nas:backup/" + name
}

func (r *testLab) onHost(script string) {
	r.t.Helper()
	cmd := exec.CommandContext(r.t.Context(), "sh", "-ec", script)
	cmd.Dir = r.t.TempDir()
	if out, err := cmd.CombinedOutput(); err != nil {
		r.t.Fatalf("%v: %s", err, out)
	}
}

func TestBackupOfAProxmoxContainerRestores(t *testing.T) {
	r := open(t)
	const config = "arch: amd64\nhostname: old\nmemory: 128\nostype: centos\nfeatures: nesting=1\n" +
		"rootfs: local-zfs:subvol-101-disk-0,size=0T\nmp0: local-zfs:subvol-101-disk-1,mp=/srv,backup=1,quota=1," +
		"size=64M\n" +
		"mp1: local-zfs:subvol-101-disk-2,mp=/media,size=32M\n"
	plain := r.proxmoxArchive(101, config+"unprivileged: 1\n", "")
	privileged := r.proxmoxArchive(102, config, "")
	raw := r.proxmoxArchive(103, config+"unprivileged: 1\nlxc.mount.entry: /etc host none bind 0 0\n", "")
	bind := r.proxmoxArchive(104, config+"unprivileged: 1\nmp2: /etc,mp=/host\n", "")
	broken := r.proxmoxArchive(105, config+"unprivileged: 1\n",
		`rm tree/sbin/init; printf "#!/bin/sh\nsleep 3\n" >tree/sbin/init; chmod +x tree/sbin/init`)
	r.Must("n1", "storage set nas --content images,rootdir,vztmpl,backup")
	mustFail := func(line, reason string) { // Refused does not allow warnings before the error
		t.Helper()
		if a := r.Sauh("n1", line); a.code != 1 || !strings.Contains(a.err, reason) {
			t.Errorf("want an error with %q, got %s", reason, a)
		}
	}

	t.Log(r.Must("n1", "pct restore 200 "+plain+" --storage nas --start"))
	c := &dataContainer{r: r, id: 200}
	if got := c.sh("cat /srv/file; hostname; grep -c -e /srv -e /media /proc/mounts"); got != "served\nold\n2" {
		t.Errorf("got %q", got)
	}
	r.Must("n1", "ct stop 200")
	before := r.Must("n1", "pct config 200").out + r.Must("n1", "storage content nas").out
	r.onHost("truncate -s -100 " + filepath.Join(r.NAS(), "dump", filepath.Base(plain)))
	mustFail("pct restore 200 "+plain+" --storage nas --force", "is corrupt")
	mustFail("pct restore 200 "+bind+" --force --rootfs nas:0.01", "is full")
	after := r.Must("n1", "pct config 200").out + r.Must("n1", "storage content nas").out
	if volumes := regexp.MustCompile(`\S*vm-\d+-disk\S*`); !slices.Equal(volumes.FindAllString(before, -1),
		volumes.FindAllString(after, -1)) {
		t.Errorf("failed restores changed\n%s\nto\n%s", before, after)
	}

	r.Must("n1", "pct restore 200 "+privileged+" --force --unprivileged 1 --storage nas --rootfs 0.25 --start")
	got := c.sh("cat /srv/file; grep /srv /proc/mounts; echo $(cat /proc/self/uid_map)")
	if got != "served\n0 100000 65536" {
		t.Errorf("with one volume: got %q", got)
	}

	created := strings.Fields(r.Must("n1", "user add joe@pve").out)
	r.Must("n1", "acl add / joe@pve PVEAdmin")
	joe := r.newSession("n3")
	r.Eventually("joe can log in", waitTimeout, func() error { return joe.login("joe@pve", created[len(created)-1]) })
	for _, archive := range []string{privileged, raw, bind} {
		joe.mustGet("POST /nodes/n1/lxc vmid=201&restore=1&storage=nas&ostemplate="+archive,
			"403 Permission check failed (only root@pam")
	}
	joe.mustGet("POST /nodes/n1/lxc vmid=201&restore=1&storage=nas&unprivileged=1&ostemplate="+privileged, "200 OK")
	mustFail("backup verify --boot --target-storage nas "+broken, "did not boot")
	rescue := r.proxmoxArchive(106, config,
		`printf "#!/bin/sh\necho maintenance\n" >tree/bin/systemctl; chmod +x tree/bin/systemctl`)
	mustFail("backup verify --boot --target-storage nas "+rescue, "emergency mode")
}
