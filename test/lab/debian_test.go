//go:build lab && os

package labtest

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/lab/image"
	"sauh.dev/sauh/internal/vm/osimage"
)

// bootTimeout allows for a full emulated operating system with cloud-init, on a busy machine.
const bootTimeout = 30 * time.Minute

// debian is a guest with a real operating system.
type debian struct {
	r  *testLab
	id string
}

// The test builds, boots, migrates and clones a real operating system. That takes minutes, so it has its own build tag.
func TestDebianCloudInitMigrationAndClone(t *testing.T) {
	disk, err := osimage.Debian(t.Context(), osimage.Options{Include: []string{osimage.GuestAgent}})
	if err != nil {
		t.Fatal(err)
	}
	r := open(t)
	file := filepath.Join(r.NAS(), "debian.qcow2")
	if err := image.Copy(file, disk); err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	r.Must("n1", "vm create 120 --name web --memory 768 --virtio0 nas:4,format=qcow2,discard=on,"+
		"import-from=/srv/nas/debian.qcow2 --net0 virtio,bridge=vmbr0 --set scsihw=virtio-scsi-pci --set "+
		"scsi9=nas:cloudinit --set agent=1 --set ciuser=ann --set ciupgrade=0 --set ipconfig0=ip=10.10.1.120/24,"+
		"gw=10.10.1.254 --start")
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	web := debian{r, "120"}
	t.Cleanup(web.remove)
	web.awaitBoot(began)
	web.mustPrint(map[string]string{
		"agent 120 osinfo":                         "Debian GNU/Linux 12",
		"agent 120 interfaces":                     "10.10.1.120/24",
		"agent 120 exec -- hostname":               "web",
		"agent 120 exec -- id -un ann":             "ann",
		"agent 120 exec -- ip route":               "default via 10.10.1.254",
		"agent 120 exec -- df -BG --output=size /": "4G", // grown with the disk
	})
	web.checkTrim()
	web.checkPassword()
	web.checkMigration()
	web.checkRollback()
	web.checkClone()
}

func (d debian) remove() {
	d.r.Must("n1", "vm stop "+d.id)
	d.r.Must("n1", "vm destroy "+d.id)
}

// checkTrim deletes a file, trims through the guest agent, and checks that the space is freed on the storage. On a QEMU
// whose discards can corrupt a qcow2 image, the space must stay allocated.
func (d debian) checkTrim() {
	d.r.t.Helper()
	disk, err := filepath.Glob(filepath.Join(d.r.NAS(), "images", d.id, "*disk-0.qcow2"))
	if err != nil || len(disk) != 1 {
		d.r.t.Fatalf("disks of guest %s: %v, %v", d.id, disk, err)
	}
	takes := func() int64 {
		var st unix.Stat_t
		if err := unix.Stat(disk[0], &st); err != nil {
			d.r.t.Fatal(err)
		}
		return st.Blocks * 512
	}
	const size = 64 << 20
	d.inside("dd if=/dev/urandom of=/passing bs=1M count=64 conv=fsync")
	full := takes()
	d.inside("rm /passing")
	d.inside("sync")
	d.r.Must("n1", "vm agent "+d.id+" trim")
	if freed := full - takes(); freed < size/2 {
		d.r.t.Errorf("deleting a file of %d bytes freed %d bytes of the disk", size, freed)
	}
}

func (d debian) checkPassword() {
	d.r.t.Helper()
	before := d.inside("getent shadow ann")
	d.r.Shell("n1", "echo another secret | sauh vm agent "+d.id+" password ann")
	if now := d.inside("getent shadow ann"); now == before || !strings.HasPrefix(now, "ann:$") {
		d.r.t.Errorf("a new password changes %q to %q", before, now)
	}
}

func (d debian) inside(command string) string {
	d.r.t.Helper()
	return d.r.Must("n1", "vm agent "+d.id+" exec -- "+command).out
}

func (d debian) bootID() string {
	d.r.t.Helper()
	return d.inside("cat /proc/sys/kernel/random/boot_id")
}

// awaitBoot waits for the guest agent and for cloud-init.
func (d debian) awaitBoot(began time.Time) {
	t := d.r.t
	t.Helper()
	d.r.Eventually("the agent of guest "+d.id+" answers", bootTimeout, func() error {
		if out := d.r.Sauh("n1", "vm agent "+d.id+" ping"); out.code != 0 {
			return errors.New(out.err)
		}
		return nil
	})
	t.Logf("the agent of guest %s responds after %v", d.id, time.Since(began).Round(time.Second))
	d.r.Eventually("cloud-init of guest "+d.id+" is done", bootTimeout, func() error {
		result := d.r.Sauh("n1", "vm agent "+d.id+" read /run/cloud-init/result.json")
		if result.code == 0 && !strings.Contains(result.out, `"errors": []`) {
			t.Fatalf("cloud-init failed: %s", result.out)
		}
		if result.code != 0 {
			return errors.New(result.err)
		}
		return nil
	})
	t.Logf("cloud-init of guest %s is done after %v", d.id, time.Since(began).Round(time.Second))
}

// mustPrint checks the output of `sauh vm` commands.
func (d debian) mustPrint(want map[string]string) {
	d.r.t.Helper()
	for command, text := range want {
		if out := d.r.Must("n1", "vm "+command).out; !strings.Contains(out, text) {
			d.r.t.Errorf("%s does not contain %q: %s", command, text, out)
		}
	}
}

func (d debian) checkMigration() {
	d.r.t.Helper()
	boot := d.bootID()
	d.r.Must("n1", "vm migrate "+d.id+" --to n2 --online")
	if now := d.bootID(); now != boot {
		d.r.t.Errorf("the guest rebooted during the migration: %s, previously %s", now, boot)
	}
	if out := d.inside("dd if=/dev/sr0 bs=2048 skip=16 count=1 status=none"); !strings.Contains(out, "CD001") {
		d.r.t.Error("its cloud-init drive cannot be read on the other node")
	}
}

// checkRollback rolls back to a snapshot with memory. Later writes must be gone, and the guest must not reboot.
func (d debian) checkRollback() {
	t := d.r.t
	t.Helper()
	boot := d.bootID()
	d.inside("touch /root/before")
	d.r.Must("n1", "vm snapshot "+d.id+" kept --vmstate")
	d.inside("touch /root/after")
	d.inside("sync")
	d.r.Must("n1", "vm rollback "+d.id+" kept")
	d.r.Eventually("the guest agent responds after the rollback", waitTimeout, func() error {
		if out := d.r.Sauh("n1", "vm agent "+d.id+" ping"); out.code != 0 {
			return errors.New(out.err)
		}
		return nil
	})
	if files := d.inside("ls /root"); !strings.Contains(files, "before") || strings.Contains(files, "after") {
		t.Errorf("after the rollback the files are %q", files)
	}
	if now := d.bootID(); now != boot {
		t.Errorf("the guest rebooted: %s, previously %s", now, boot)
	}
	d.r.Must("n1", "vm snapshots delete "+d.id+" kept")
}

// checkClone grows the running guest's disk and clones the guest. The clone must get its own identity and a larger file
// system.
func (d debian) checkClone() {
	d.r.t.Helper()
	d.r.Must("n1", "vm disk resize "+d.id+" virtio0 +1G")
	// 5 GiB in sectors
	if size := strings.TrimSpace(d.inside("cat /sys/block/vda/size")); !strings.Contains(size, "10485760") {
		d.r.t.Errorf("the guest sees a disk of %s sectors", size)
	}
	d.inside("touch /root/fresh") // reaches the clone only if the guest's file systems are flushed first
	copied := debian{d.r, "121"}
	d.r.Must("n1", "vm clone "+d.id+" 121 --name copy")
	d.r.Must("n1", "vm set 121 --set ipconfig0=ip=10.10.1.121/24,gw=10.10.1.254")
	began := time.Now()
	d.r.Must("n1", "vm start 121")
	d.r.t.Cleanup(copied.remove)
	copied.awaitBoot(began)
	copied.mustPrint(map[string]string{
		"agent 121 interfaces":                     "10.10.1.121/24",
		"agent 121 exec -- hostname":               "copy",
		"agent 121 exec -- ls /root":               "before",
		"agent 121 exec -- ls /root/fresh":         "/root/fresh",
		"agent 121 exec -- df -BG --output=size /": "5G",
	})
	if same := d.inside("cat /etc/machine-id"); same == "" {
		d.r.t.Error("the source guest of the clone no longer responds")
	}
}
