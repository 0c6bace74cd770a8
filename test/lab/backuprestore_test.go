//go:build lab

package labtest

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/lab/image"
	"sauh.dev/sauh/internal/testutil"
)

// diskSum is the checksum of a disk of up to 64 MiB of a stopped VM on n1, on any storage.
func (r *testLab) diskSum(id model.VMID, key string) string {
	r.t.Helper()
	return r.Shell("n1", fmt.Sprintf(`set -e
		volume=$(sauh qm config %s | sed -n 's/^%s: \([^,]*\).*/\1/p')
		qemu-img convert -O raw "$(sauh pvesm path $volume)" /run/disk.raw
		truncate -s 64M /run/disk.raw # storages round sizes up
		sha256sum </run/disk.raw; rm /run/disk.raw`, id, key))
}

// restoreState lists everything that a failed restore could leave on n1: guests, volumes on nas, and restore records.
func (r *testLab) restoreState() string {
	r.t.Helper()
	return r.Shell("n1", `sauh qm list; sauh pvesm list nas; ls -A /var/lib/sauh/restores 2>/dev/null; true`)
}

func (r *testLab) awaitRestoreState(state string) {
	r.t.Helper()
	r.Eventually("the restore is cleaned up", waitTimeout, func() error {
		if diff := cmp.Diff(state, r.restoreState()); diff != "" {
			return errors.New(diff)
		}
		return nil
	})
}

// mustFail runs a command that fails with an error, possibly after warnings.
func (r *testLab) mustFail(line, want string) {
	r.t.Helper()
	if a := r.Sauh("n1", line); a.code != 1 || !strings.Contains(a.err, want) {
		r.t.Errorf("want exit status 1 and an error with %q, got %s", want, a)
	}
}

func TestBackupRestoresByteForByteToOtherStorages(t *testing.T) {
	r := open(t)
	r.bothTargets("/srv/nas/targets")
	r.startZFS("n1")
	r.Must("n1", "storage add zfspool tank --pool tank --nodes n1")
	r.Must("n1", "qm create 150 --scsi0 nas:0.0625,format=raw --scsi1 nas:0.01,format=qcow2 --bios ovmf "+
		"--efidisk0 nas:1 --tpmstate0 nas:1,version=v2.0 --ide2 nas:cloudinit --memory 128 --net0 virtio,bridge=vmbr0")
	r.Shell("n1", `set -e; path() { sauh pvesm path $(sauh qm config 150 | sed -n "s/^$1: \([^,]*\).*/\1/p"); }
		dd if=/dev/urandom of=$(path scsi0) bs=1M count=8 seek=3 conv=notrunc
		qemu-io -c 'write -P 7 1M 3M' $(path scsi1)`)
	r.Must("n1", "qm start 150") // which creates the TPM's state
	r.Must("n1", "qm stop 150")
	want := map[string]string{}
	for _, key := range []string{"scsi0", "scsi1", "efidisk0", "tpmstate0"} {
		want[key] = r.diskSum(150, key)
	}
	for _, target := range []string{"files", "repo"} {
		volume := r.newBackup("n1", "150 --storage "+target)
		for _, storage := range []string{"tank", "nas"} {
			r.Must("n1", "backup restore "+volume+" 151 --force --unique --storage "+storage)
			for key, sum := range want {
				if got := r.diskSum(151, key); got != sum {
					t.Errorf("%s on %s: %s has the checksum %s, want %s", volume, storage, key, got, sum)
				}
			}
			r.Must("n1", "qm start 151")
			r.mustFail("backup restore "+volume+" 151 --force", "stop it first")
			r.Must("n1", "qm stop 151")
		}
		if left := r.Must("n1", "pvesm list tank").out; strings.Contains(left, "tank:") {
			t.Errorf("the replaced guest has left volumes:\n%s", left)
		}
	}
}

func TestBackupRestoreFaultsLeaveTheOldGuest(t *testing.T) {
	r := open(t)
	r.bothTargets("/srv/nas/targets")
	r.Must("n1", "qm create 150 --scsi0 nas:0.0625,format=raw")
	saved := r.randomDisk(64)
	file, repo := r.newBackup("n1", "150 --storage files"), r.newBackup("n1", "150 --storage repo")
	sum, conf, state := r.randomDisk(1), r.Must("n1", "qm config 150").out, r.restoreState()
	mustBeUnchanged := func() {
		t.Helper()
		r.awaitRestoreState(state)
		if now := r.Must("n1", "qm config 150").out; now != conf || r.diskSum(150, "scsi0") != sum {
			t.Fatalf("the guest was changed; its configuration is\n%s", now)
		}
	}
	kill := func(string) { r.Signal("n1", agentUnit, syscall.SIGKILL) }
	for _, tc := range []struct {
		id     model.VMID
		volume string
		fault  func(upid string)
	}{
		{150, file, kill},
		{151, repo, kill},
		{150, repo, func(string) { r.PowerOff("n1"); r.PowerOn("n1") }},
		{150, file, func(upid string) { r.Must("n1", "task cancel "+upid) }},
	} {
		request := api.GuestRestoreRequest{Kind: model.VM, VMID: tc.id, Archive: tc.volume, Force: true}
		request.Bandwidth.KiB = 4096
		upid, err := r.API("n1").RestoreBackup(r.ctx(waitTimeout), "n1", request)
		testutil.Must(t, err)
		r.Eventually("part of the disk is restored", waitTimeout, func() error {
			task, err := r.API("n1").Task(r.ctx(waitTimeout), upid)
			if err == nil && (task.Progress == nil || task.Progress.TransferredBytes < 4<<20) {
				err = fmt.Errorf("the task is %+v", task)
			}
			return err
		})
		tc.fault(upid)
		r.AwaitAgents("n1")
		r.AwaitHealthy()
		mustBeUnchanged()
	}

	r.smallStorage(32)
	for _, volume := range []string{file, repo} {
		r.mustFail("backup restore "+volume+" --force --storage small", "is full")
		if left := r.Shell("n1", "find /srv/small -type f -name '*vm-*'"); left != "" {
			t.Errorf("left on the full storage: %s", left)
		}
		mustBeUnchanged()
	}

	r.Must("n1", "backup verify "+file)
	r.Shell("n1", "printf corrupt | dd bs=1 seek=30000000 conv=notrunc of=$(sauh pvesm path "+file+")")
	r.mustFail("backup restore "+file+" --force", "corrupt")
	r.mustFail("backup verify "+file, "corrupt")
	mustBeUnchanged()

	r.Must("n1", "backup restore "+repo+" --force")
	if got := r.diskSum(150, "scsi0"); got != saved {
		t.Errorf("the restored disk has the checksum %s, want %s", got, saved)
	}
}

func TestBackupBootTestDetectsUnbootableGuests(t *testing.T) {
	r := open(t)
	r.bothTargets("/srv/nas/targets")
	good, broken := r.Guest(150).disk(image.Config{Quiet: true}), r.Guest(152).disk(image.Config{Quiet: true})
	file := filepath.Join(r.NAS(), filepath.Base(broken))
	data, err := os.ReadFile(file)
	testutil.Must(t, err)
	// The kernel finds no init, and hangs in its panic.
	data = bytes.ReplaceAll(data, []byte(" panic=1 "), []byte(" panic=0 "))
	data = bytes.ReplaceAll(data, []byte("rdinit=/init"), []byte("rdinit=/none"))
	testutil.Must(t, os.WriteFile(file, data, 0o600))
	volumes := map[string]string{}
	cases := firstRows(2, []struct{ vm, options, timeout, boot, wantLog string }{
		{"agent", "--agent 1 --virtio0 nas:0,import-from=" + good, "150s", "ok", "the guest agent answered"},
		{"blank", "--virtio0 nas:0.01", "5s", "failed", "only firmware"},
		{"no agent", "--virtio0 nas:0,import-from=" + good, "150s", "ok", "ran user programs"},
		{"panic", "--cores 2 --virtio0 nas:0,import-from=" + broken, "30s", "failed", "kernel panic"},
		{"blank UEFI", "--virtio0 nas:0.01 --bios ovmf --efidisk0 nas:1", "20s", "failed", "only firmware"},
	}...)
	for i, tc := range cases {
		r.Must("n1", fmt.Sprintf("qm create %d --memory 256 --serial0 socket --net0 virtio,bridge=vmbr0 %s",
			150+i, tc.options))
		volumes[tc.vm] = r.newBackup("n1", fmt.Sprintf("%d --storage files", 150+i))
	}
	state := r.restoreState()
	for _, tc := range cases {
		a := r.Sauh("n1", "backup verify --boot --timeout "+tc.timeout+" "+volumes[tc.vm])
		t.Logf("%s: %s", tc.vm, a)
		if (a.code == 0) != (tc.boot == "ok") || !strings.Contains(a.out+a.err, tc.wantLog) {
			t.Errorf("%s: want the result %s and %q", tc.vm, tc.boot, tc.wantLog)
		}
		shown := strings.Join(strings.Fields(r.Must("n1", "backup show -o json "+volumes[tc.vm]).out), "")
		if !strings.Contains(shown, `"state":"ok"`) || !strings.Contains(shown, `"boot":"`+tc.boot+`"`) {
			t.Errorf("%s: recorded %s", tc.vm, shown)
		}
		if diff := cmp.Diff(state, r.restoreState()); diff != "" {
			t.Errorf("%s: %s", tc.vm, diff)
		}
	}

	_, err = r.API("n1").VerifyBackup(r.ctx(waitTimeout), "n1", api.VerifyRequest{Volume: volumes["blank"], Boot: true})
	testutil.Must(t, err)
	var temporary model.Guest
	r.Eventually("the temporary guest is running", waitTimeout, func() error {
		guests, err := r.API("n1").Guests(r.ctx(waitTimeout))
		for _, temporary = range guests {
			if temporary.Status == "running" {
				return nil
			}
		}
		return errors.Join(err, errors.New("no guest is running"))
	})
	qemu := r.Guest(temporary.VMID).cgroup("n1")
	pids, err := qemu.Procs()
	testutil.Must(t, err)
	argv, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pids[0]))
	testutil.Must(t, err)
	if links := r.Shell("n1", "ip link"); !bytes.Contains(argv, []byte("virtio-net")) ||
		bytes.Contains(argv, []byte("netdev")) || strings.Contains(links, "tap") {
		t.Errorf("want a NIC without a backend, got %q and the interfaces\n%s", argv, links)
	}
	r.Signal("n1", agentUnit, syscall.SIGKILL)
	r.AwaitAgents("n1")
	r.AwaitHealthy()
	r.awaitRestoreState(state)
	if pids, _ := qemu.Procs(); len(pids) > 0 {
		t.Errorf("processes of the temporary guest remain: %v", pids)
	}
}
