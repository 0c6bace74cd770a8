//go:build lab

package labtest

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/lab"
)

// openWithLocalXFS starts a lab that has the storage local, like a node that was installed from the ISO.
func openWithLocalXFS(t *testing.T) *testLab {
	t.Helper()
	r := open(t)
	if !strings.Contains(r.Shell("n1", "stat -f -c %T "+lab.LocalPath), "xfs") {
		t.Skip("needs XFS in the kernel")
	}
	r.Must("n1", "storage add dir local --content rootdir --path "+lab.LocalPath)
	return r
}

// mustHaveDirectVolumes checks how many images of a container the kernel accesses itself.
func (r *testLab) mustHaveDirectVolumes(node string, id model.VMID, want int) {
	r.t.Helper()
	got := r.Shell(node, fmt.Sprintf(`for loop in $(grep -o 'loop[0-9][0-9]*' /run/sauh-lxc/%s/state.json); do
		cat /sys/block/$loop/loop/backing_file; done`, id))
	if strings.Count(got, ".raw") != want {
		r.t.Fatalf("CT %s has loop devices on these files, of which %d should be raw images:\n%s", id, want, got)
	}
}

// mp1 is excluded from backups, and mp2 is on the shared storage, which only the storage daemon accesses.
func TestContainerWithDirectVolumesIsBackedUpConsistentlyAndIncrementally(t *testing.T) {
	r := openWithLocalXFS(t)
	c := newWritingContainer(r, "local")
	r.Shell("n1", "echo correct-horse | sauh storage add kopia repo --path /srv/nas/repo --shared")
	r.mustHaveDirectVolumes("n1", 200, 3)
	archive, _ := c.backUp("nas")
	archived := c.sums
	c.backUp("repo")

	r.Signal("n1", agentUnit, syscall.SIGKILL)
	r.AwaitHealthy()
	r.Must("n1", "pct set 200 --mp2 nas:0.02,mp=/shared")
	r.mustHaveDirectVolumes("n1", 200, 3)
	c.sh(": >/data/first.bin")
	r.Must("n1", "ct fstrim 200")
	c.write("second", 1<<20)
	images, log := c.backUp("repo")
	if !strings.Contains(log, "only the changes of mp0, rootfs") {
		t.Errorf("the second backup is not incremental:\n%s", log)
	}
	c.mustKeepWriting()
	r.Must("n1", "ct stop 200")
	r.Must("n2", "backup restore "+images+" 201 --unique --start")
	c.mustBeRestored(201, "n2")
	r.mustHaveDirectVolumes("n2", 201, 3)
	r.Must("n2", "ct stop 201")

	r.Must("n3", "pct restore 202 "+archive+" --unique --start")
	c.sums = archived
	c.mustBeRestored(202, "n3")
}

func TestContainerWithDirectVolumesMigratesAndChangesPaths(t *testing.T) {
	r := openWithLocalXFS(t)
	c := newDataContainer(r, "local")
	c.write("old", 24<<20)
	c.sh("sync")
	c.write("cached", 256<<10)
	log := c.migrate("n1", "n2")
	c.mustHaveData("n2")
	r.mustHaveDirectVolumes("n2", 200, 2)
	c.mustLeaveNothing("n1", "local")
	c.mustHaveSentOnlyChanges(log)

	r.Must("n2", "ct snapshot 200 one")
	kept := c.sums
	c.write("third", 1<<20)
	c.migrate("n2", "n1")
	c.mustHaveData("n1")
	r.Must("n1", "ct rollback 200 one --start")
	c.sums = kept
	c.mustHaveData("n1")
	r.Must("n1", "pct delsnapshot 200 one")

	r.Must("n1", "ct shutdown 200")
	r.Must("n1", "storage add dir plain --content rootdir --nodes n1 --path /var/lib")
	r.Must("n1", "ct clone 200 201 --full --storage plain")
	r.Must("n1", "ct snapshot 201 one")
	r.Must("n1", "ct start 200")

	r.Must("n1", "storage set local --nodes n1,n2")
	if a := r.Must("n1", "ha add ct:200"); !strings.Contains(a.out+a.err, "is rebooted") {
		t.Errorf("the reboot is not announced: %s", a)
	}
	c.mustHaveData("n1")
	r.mustHaveDirectVolumes("n1", 200, 0)
	c.write("replicated", 1<<20)
	r.Must("n1", "ct migrate 200 --to n2 --restart")
	c.mustHaveData("n2")
	r.mustHaveDirectVolumes("n2", 200, 0)
}

func TestContainerWithDirectVolumesWaitsWhileItsStorageIsAlmostFull(t *testing.T) {
	r := openWithLocalXFS(t)
	const dir = lab.LocalPath
	r.Shell("n1", "fallocate -l $(($(stat -f -c '%a*%S' "+dir+") - (2200<<20))) "+dir+"/most")
	r.Must("n1", "ct create 150 "+r.probeTemplateVolume()+" --storage local --disk 256M --memory 128 "+
		"--ip 10.10.1.150/24 --start")
	r.Must("n1", "ct set 150 --set mp0=local:0.02,mp=/more")
	r.mustHaveDirectVolumes("n1", 150, 2)
	c := &probeContainer{r.Guest(150), "n1"}
	boot := c.MustRespond(waitTimeout).BootID
	verifier := c.StartWriteVerifier()
	r.Shell("n1", "dd if=/dev/zero of="+dir+"/rest bs=1M 2>/dev/null || true")
	r.Eventually("the container waits", waitTimeout, func() error {
		if got := r.Must("n2", "ct list").out; !strings.Contains(got, "running (io-error)") {
			return fmt.Errorf("the list is %s", got)
		}
		return nil
	})
	r.Signal("n1", agentUnit, syscall.SIGKILL)
	r.Shell("n1", "rm "+dir+"/rest")
	verifier.MustProgress(waitTimeout)
	if c.MustRespond(waitTimeout).BootID != boot {
		t.Error("the container rebooted")
	}
	verifier.MustBeIntact()
}

func TestContainerWithDirectVolumesContinuesWhenItsBackupRunsOutOfSpace(t *testing.T) {
	r := openWithLocalXFS(t)
	c := newWritingContainer(r, "local")
	c.beginSlowBackup("bwlimit=16")
	r.Signal("n1", agentUnit, syscall.SIGKILL)
	c.mustBeReleased()
	c.mustKeepWriting()
	r.AwaitHealthy()

	upid := c.beginSlowBackup("bwlimit=2048")
	r.Shell("n1", "fallocate -l $(($(stat -f -c '%a*%S' "+lab.LocalPath+") - (1300<<20))) "+lab.LocalPath+"/most")
	c.mustFailCleanly(upid, "is almost full")
	c.mustKeepWriting()
	c.mustHaveData("n1")
}
