//go:build lab

package labtest

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// openWithLargePools starts a lab with the storage tank, which has room for direct volumes.
func openWithLargePools(t *testing.T) *testLab {
	t.Helper()
	r := open(t)
	for _, n := range r.names {
		r.startZFS(n)
		r.enlargePool(n)
	}
	r.Must("n1", "storage add zfspool tank --pool tank --content images,rootdir")
	r.Shell("n1", "echo correct-horse | sauh storage add kopia repo --path /srv/nas/repo --shared")
	return r
}

func (r *testLab) enlargePool(node string) {
	r.t.Helper()
	r.Shell(node, "truncate -s 2G /var/lib/sauh/tank2.img && zpool add tank /var/lib/sauh/tank2.img")
}

func (r *testLab) mustHaveViews(node string, want int) {
	r.t.Helper()
	r.Eventually(fmt.Sprintf("%s has %d views", node, want), waitTimeout, func() error {
		if got := r.Shell(node, "zfs list -H -t all -o name"); strings.Count(got, "view") != want {
			return fmt.Errorf("it has\n%s", got)
		}
		return nil
	})
}

func TestContainerOnZFSIsBackedUpAndMigratedThroughViews(t *testing.T) {
	r := openWithLargePools(t)
	c := newWritingContainer(r, "tank")
	r.mustHaveDirectVolumes("n1", 200, 3)
	r.Must("n1", "ct snapshot 200 one")
	c.backUp("repo")
	r.mustHaveViews("n1", 2)
	c.beginSlowBackup("bwlimit=16")
	r.Signal("n1", agentUnit, syscall.SIGKILL)
	c.mustBeReleased()
	r.mustHaveViews("n1", 2)
	r.AwaitHealthy()
	c.write("second", 1<<20)
	images, log := c.backUp("repo")
	if !strings.Contains(log, "only the changes of mp0, rootfs") {
		t.Errorf("the second backup is not incremental:\n%s", log)
	}
	r.Must("n1", "pct delsnapshot 200 one")
	r.Must("n1", "ct stop 200")
	r.mustHaveViews("n1", 0)
	r.Must("n2", "backup restore "+images+" 201 --unique --start")
	c.mustBeRestored(201, "n2")
	r.Must("n2", "ct stop 201")

	r.Must("n1", "pct set 200 --delete mp1")
	r.Must("n1", "ct start 200")
	c.write("old", 24<<20)
	c.sh("sync")
	c.write("cached", 256<<10)
	log = c.migrate("n1", "n3")
	c.mustHaveData("n3")
	c.mustHaveSentOnlyChanges(log)
	c.mustLeaveNothing("n1", "tank")
	r.mustHaveViews("n1", 0)

	c.write("third", 1<<20)
	r.Must("n3", "backup create 200 --storage repo")
	r.Shell("n3", "zfs create -o reservation=3G tank/filler")
	r.Eventually("the container waits", waitTimeout, func() error {
		if got := r.Must("n2", "ct list").out; !strings.Contains(got, "running (io-error)") {
			return fmt.Errorf("the list is %s", got)
		}
		return nil
	})
	r.mustHaveViews("n3", 0)
	r.Shell("n3", "zfs set reservation=none tank/filler")
	c.mustHaveData("n3")
}

// importSubvolumes imports and starts a privileged container, because zfs-fuse has no idmapped mounts.
func importSubvolumes(r *testLab) *dataContainer {
	r.t.Helper()
	template := strings.Replace(r.probeTemplateVolume(), "nas:vztmpl", "/srv/nas/template/cache", 1)
	r.Shell("n1", `zfs create -o refquota=256M tank/subvol-200-disk-0 && zfs create tank/subvol-200-disk-1 &&
		tar -C /tank/subvol-200-disk-0 -xf `+template)
	dir := filepath.Join(r.NAS(), "pve", "nodes", "old", "lxc")
	testutil.Must(r.t, os.MkdirAll(dir, 0o755))
	testutil.Must(r.t, os.WriteFile(filepath.Join(dir, "200.conf"), []byte(`arch: amd64
hostname: data
memory: 128
mp0: tank:subvol-200-disk-1,mp=/data,backup=1,size=0T
ostype: unmanaged
rootfs: tank:subvol-200-disk-0,size=256M
`), 0o644))
	r.Must("n1", "import pve /srv/nas/pve --apply 200")
	r.Must("n1", "ct start 200")
	c := &dataContainer{r: r, id: 200}
	c.write("first", 8<<20)
	if got := r.Shell("n1", "cd /tank/subvol-200-disk-1; ls *.bin"); got != "first.bin" {
		r.t.Fatalf("the dataset has %q", got)
	}
	return c
}

func TestContainerOnImportedSubvolumesIsBackedUpClonedAndConverted(t *testing.T) {
	r := openWithLargePools(t)
	c := importSubvolumes(r)
	r.Must("n1", "storage set nas --content images,rootdir,vztmpl,backup")
	r.Must("n1", "ct snapshot 200 one")
	r.Must("n1", "ct resize 200 rootfs +256M")
	r.Must("n1", "ct df 200")
	mounts := r.Shell("n1", "cat /proc/mounts")
	r.Must("n1", "ct mount 200")
	r.Must("n1", "ct unmount 200")
	if now := r.Shell("n1", "cat /proc/mounts"); now != mounts {
		t.Errorf("the node had the mounts\n%s\nand now has\n%s", mounts, now)
	}
	kept := c.sums
	c.write("second", 1<<20)
	// The files are larger than the limit, which counts them compressed.
	r.Shell("n1", "for p in compression=on refquota=32M; do zfs set $p tank/subvol-200-disk-1; done")
	c.sh("yes | head -c 50000000 >/data/text")
	r.Must("n1", "pct set 200 --mp0 tank:subvol-200-disk-1,mp=/data,backup=1,size=32M")
	for i, storage := range []string{"nas", "repo"} {
		volume, _ := c.backUp(storage)
		r.Must("n2", fmt.Sprintf("backup restore %s %d --start", volume, 201+i))
		(&dataContainer{r: r, id: model.VMID(201 + i), sums: c.sums}).mustHaveData("n2")
		if got := r.Must("n1", "backup files "+volume+" /data").out; !strings.Contains(got, "second.bin") {
			t.Errorf("%s has the files %s", volume, got)
		}
	}
	r.mustHaveViews("n1", 0)
	r.Must("n1", "ct clone 200 203 --snapname one --full")
	r.Must("n1", "ct start 203")
	(&dataContainer{r: r, id: 203, sums: kept}).mustHaveData("n1")

	c.migrate("n1", "n3")
	c.mustHaveData("n3")
	r.Must("n3", "ct rollback 200 one --start")
	c.sums = kept
	c.mustHaveData("n3")
	r.Must("n3", "pct delsnapshot 200 one")
	if a := r.Sauh("n3", "ha add ct:200"); !strings.Contains(a.err, "sauh ct move-volume 200 rootfs --storage tank") {
		t.Errorf("ha add does not say what to do: %s", a)
	}
	r.Must("n3", "ct shutdown 200")
	r.Shell("n3", "for n in 0 1; do zfs create -o canmount=off tank/subvol-200-disk-$n/child; done")
	if a := r.Sauh("n3", "ct move-volume 200 rootfs --storage tank --delete"); !strings.Contains(a.err, "child") {
		t.Errorf("a subvolume was moved without its child: %s", a)
	}
	r.Shell("n3", "for n in 0 1; do zfs rename tank/subvol-200-disk-$n/child tank/child$n; done")
	r.Must("n3", "ct move-volume 200 rootfs --storage tank --delete")
	r.Must("n3", "ct move-volume 200 mp0 --storage nas --delete")
	r.Must("n3", "ct start 200")
	c.mustHaveData("n3")
	if left := r.Shell("n3", "zfs list") + r.Shell("n1", "zfs list"); strings.Contains(left, "subvol") {
		t.Errorf("subvolumes remain:\n%s", left)
	}
}

func TestContainerOnImportedSubvolumesFailsOverToItsReplica(t *testing.T) {
	r := openWithLargePools(t)
	c := importSubvolumes(r)
	r.Must("n1", "replication add 200 --to n2 --schedule */15")
	r.Must("n1", "replication run 200-0")
	c.migrate("n1", "n2")
	c.mustHaveData("n2")
	c.write("second", 1<<20)
	r.Must("n2", "replication run 200-0")
	synced := c.sums
	c.write("lost", 1<<20)
	c.sh("sync")
	r.PowerOff("n2")
	r.Eventually("the container fails over", waitTimeout, func() error {
		if a := r.Sauh("n1", "ct failover 200 --to n1 --start --node-is-off"); a.code != 0 {
			return fmt.Errorf("%s", a)
		}
		return nil
	})
	c.sums = synced
	c.mustHaveData("n1")
	r.PowerOn("n2")
	r.AwaitHealthy()
	r.startZFS("n2")
	r.Eventually("the old volumes are set aside", waitTimeout, func() error {
		if got := r.Sauh("n2", "storage content tank"); strings.Count(got.out, "subvol-200-lost-") != 2 {
			return fmt.Errorf("%s", got)
		}
		return nil
	})
}
