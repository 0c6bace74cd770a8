//go:build lab

package labtest

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/lab/image"
	"sauh.dev/sauh/internal/testutil"
)

// freezeInit mounts ext4 so that nothing but a sync writes it out, and runs a writer and QEMU's guest agent.
const freezeInit = `#!/busybox sh
/busybox mkdir /bin /data /run && /busybox --install -s /bin
export PATH=/bin
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t devtmpfs dev /dev
for module in /modules/*; do insmod $module; done
echo 0 >/proc/sys/vm/dirty_writeback_centisecs
echo 60 >/proc/sys/vm/dirty_ratio; echo 50 >/proc/sys/vm/dirty_background_ratio
until mount -t ext4 -o commit=3600 /dev/vda /data; do sleep 1; done
while :; do echo line >>/data/log; sleep 1; done &
until port=$(grep -l org.qemu.guest_agent /sys/class/virtio-ports/*/name); do sleep 1; done
exec /ld-linux-x86-64.so.2 --library-path / /qemu-ga --statedir /run --path /dev/$(basename $(dirname $port))
`

// withRealAgent starts the guest on n1 with Debian's kernel, an initramfs with freezeInit, and one disk with ext4.
func (g *guest) withRealAgent() {
	r, t := g.r, g.r.t
	programs := map[string]string{}
	for _, name := range []string{"busybox", "qemu-ga"} {
		programs[name] = testutil.Value(exec.LookPath(name))(t)
	}
	libraries := testutil.Value(exec.Command("ldd", programs["qemu-ga"]).Output())(t)
	for _, file := range regexp.MustCompile(`/\S+`).FindAllString(string(libraries), -1) {
		programs[filepath.Base(file)] = file
	}
	init := filepath.Join(t.TempDir(), "init")
	testutil.Must(t, os.WriteFile(init, []byte(freezeInit), 0o600))
	kernel, _, err := image.Direct(t.Context(), r.NAS(), image.DirectOptions{
		Kernel: "linux-image-cloud-amd64", Init: init, Programs: programs,
		Modules: strings.Fields(
			"virtio_ring virtio virtio_pci_modern_dev virtio_pci_legacy_dev virtio_pci virtio_blk virtio_console",
		),
	})
	testutil.Must(t, errors.Join(err, image.Copy(filepath.Join(r.NAS(), "vmlinuz"), kernel)))
	r.Shell("n1", "mkfs.ext4 -q -b 4096 -E lazy_itable_init=0 /srv/nas/ext4.raw 128M")
	params := map[string]string{
		"memory": "256", "agent": "1", "serial0": "socket", "vga": "serial0",
		"virtio0": "nas:0,format=raw,import-from=/srv/nas/ext4.raw",
		"args":    "-kernel /srv/nas/vmlinuz -initrd /srv/nas/initrd -append 'console=ttyS0 quiet mitigations=off'",
	}
	g.task(func(ctx context.Context, c *client.Client) (string, error) {
		return c.CreateGuest(ctx, "n1", api.CreateGuestRequest{VMID: g.id, Start: true, Params: params})
	})
	r.Eventually("the guest agent responds", waitTimeout, func() error {
		_, err := r.API("n1").AgentCommand(r.ctx(waitTimeout), "n1", g.id, "ping")
		return err
	})
}

// writeUnsynced writes a unique line and that many MiB to a file, and returns the line. The guest agent refuses the
// write while the file systems are frozen.
func (g *guest) writeUnsynced(file string, mib int) (line string) {
	r := g.r
	r.t.Helper()
	line = rand.Text()
	script := fmt.Sprintf("{ echo %s; dd if=/dev/zero bs=1M count=%d; } >/data/%s", line, mib, file)
	pid := testutil.Value(r.API("n1").AgentExec(r.ctx(waitTimeout), "n1", g.id, []string{"/bin/sh", "-c", script},
		nil))(r.t)
	r.Eventually("the guest has written "+file, waitTimeout, func() error {
		status, err := r.API("n1").AgentExecStatus(r.ctx(waitTimeout), "n1", g.id, pid)
		if err == nil && (!status.Exited || status.Code != 0) {
			err = fmt.Errorf("%+v", status)
		}
		return err
	})
	return line
}

func TestBackupFreezesAndThawsThroughARealGuestAgent(t *testing.T) {
	r := open(t)
	r.Must("n1", "storage set nas --content images,backup")
	g := r.Guest(166)
	g.withRealAgent()
	const disk, restored = "/srv/nas/images/166/vm-166-disk-0.raw", "/srv/nas/images/167/vm-167-disk-0.raw"
	onDisk := func(line string) bool { return r.Shell("n1", "grep -ac "+line+" "+disk+" || true") != "0" }
	needsRecovery := func(file string) bool {
		return strings.Contains(r.Shell("n1", "dumpe2fs -h "+file), "needs_recovery")
	}

	// At this rate, writing out 34 MiB takes more than a minute. Below 16 MiB a minute, the guest would count as idle.
	r.Must("n1", "qm set 166 --virtio0 nas:166/vm-166-disk-0.raw,mbps_wr=0.5")
	line := g.writeUnsynced("first", 34)
	if onDisk(line) || !needsRecovery(disk) {
		t.Fatal("the disk is clean before the backup, so the test would prove nothing")
	}
	volume := r.newBackup("n1", "166 --storage nas")
	r.Must("n1", "qmrestore "+volume+" 167 --storage nas")
	if needsRecovery(restored) {
		t.Error("the file system in the backup needs a journal recovery")
	}
	r.Shell("n1", "e2fsck -fn "+restored)
	r.Shell("n1", "debugfs -R 'dump first /run/first' "+restored)
	got := r.Shell("n1", "head -n1 /run/first; wc -c </run/first")
	if want := fmt.Sprintf("%s\n%d", line, len(line)+1+34<<20); got != want {
		t.Errorf("the first line and the size of the file are %q, want %q", got, want)
	}

	r.Must("n1", "qm set 166 --virtio0 nas:166/vm-166-disk-0.raw,mbps_wr=0.25")
	line = g.writeUnsynced("second", 4)
	upid, err := r.API("n1").StartBackup(r.ctx(waitTimeout), "n1", map[string]string{"vmid": "166", "storage": "nas"})
	testutil.Must(t, err)
	r.Eventually("the freeze is flushing data", waitTimeout, func() error {
		if !onDisk(line) {
			return errors.New("the line is not on the disk")
		}
		return nil
	})
	testutil.Must(t, r.API("n1").CancelTask(r.ctx(waitTimeout), upid))
	if err := r.API("n1").WaitTask(r.ctx(waitTimeout), upid, nil, nil); err == nil || len(r.backupsOn("nas")) != 1 {
		t.Errorf("the cancelled backup ended with %v, and the storage has %q", err, r.backupsOn("nas"))
	}
	g.mustBeReleased("n1")
	r.Eventually("the guest is thawed once the freeze has completed", waitTimeout, func() error {
		status, err := r.API("n1").AgentCommand(r.ctx(waitTimeout), "n1", g.id, "fsfreeze-status")
		if text := string(status); err == nil && !strings.Contains(text, "thawed") {
			err = errors.New(text)
		}
		return err
	})
	g.writeUnsynced("third", 0)
}
