//go:build lab

package labtest

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// newBackup runs `sauh backup create` and returns the volume ID of the one backup that it creates.
func (r *testLab) newBackup(node, arguments string) string {
	r.t.Helper()
	out := strings.Fields(r.Must(node, "backup create "+arguments).out)
	if len(out) < 2 || out[0] != "created" {
		r.t.Fatalf("backup create %s printed %q", arguments, out)
	}
	return out[1]
}

// backupsOn lists the volume IDs of a storage's backups as n1 sees them.
func (r *testLab) backupsOn(storage string) (volumes []string) {
	r.t.Helper()
	for word := range strings.FieldsSeq(r.Must("n1", "pvesm list "+storage+" --content backup").out) {
		if strings.HasPrefix(word, storage+":") {
			volumes = append(volumes, word)
		}
	}
	slices.Sort(volumes)
	return volumes
}

// bothTargets adds the storage "files" for archives and the repository "repo", below a directory of n1.
func (r *testLab) bothTargets(dir string) {
	r.t.Helper()
	r.Shell("n1", "mkdir -p "+dir+"/files && sauh storage add dir files --nodes n1 --content backup --path "+dir+
		"/files")
	r.Shell("n1", "echo correct-horse | sauh storage add kopia repo --nodes n1 --path "+dir+"/repo")
}

// randomDisk fills the beginning of VM 150's disk with new data, and returns the disk's checksum.
func (r *testLab) randomDisk(mib int) string {
	r.t.Helper()
	r.Shell("n1", fmt.Sprintf("dd if=/dev/urandom of=/srv/nas/images/150/vm-150-disk-0.raw bs=1M count=%d conv=notrunc",
		mib))
	return r.Shell("n1", "sha256sum </srv/nas/images/150/vm-150-disk-0.raw")
}

func (r *testLab) mustRestoreTo(volume, sum string) {
	r.t.Helper()
	r.Must("n1", "qmrestore "+volume+" 151 --storage nas")
	if got := r.Shell("n1", "sha256sum </srv/nas/images/151/vm-151-disk-0.raw"); got != sum {
		r.t.Errorf("%s restores to a disk with the checksum %s, want %s", volume, got, sum)
	}
	r.Must("n1", "qm destroy 151")
}

func TestBackupFaultsLeaveEarlierBackupsIntact(t *testing.T) {
	r := open(t)
	r.bothTargets("/srv/nas/targets")
	r.Must("n1", "qm create 150 --scsi0 nas:0.0625,format=raw")
	sum := r.randomDisk(4)
	first := map[string]string{}
	for _, storage := range []string{"files", "repo"} {
		first[storage] = r.newBackup("n2", "150 --storage "+storage)
	}
	faults := []func(){
		func() { r.Signal("n1", agentUnit, syscall.SIGKILL) },
		func() { r.PowerOff("n1"); r.PowerOn("n1") },
	}
	for storage, volume := range first {
		for _, fault := range faults {
			r.randomDisk(64)
			params := map[string]string{
				"vmid": "150", "storage": storage, "bwlimit": "4096", "prune-backups": "keep-last=1",
			}
			upid, err := r.API("n1").StartBackup(r.ctx(waitTimeout), "n1", params)
			if err != nil {
				t.Fatal(err)
			}
			r.Eventually("part of the disk is stored", waitTimeout, func() error {
				task, err := r.API("n1").Task(r.ctx(waitTimeout), upid)
				if err == nil && (task.Progress == nil || task.Progress.TransferredBytes < 24<<20) {
					err = fmt.Errorf("the task is %+v", task)
				}
				return err
			})
			fault()
			r.AwaitAgents("n1")
			r.AwaitHealthy()
			r.Eventually("the lock is removed", waitTimeout, func() error {
				if a := r.Sauh("n1", "qm config 150"); a.code != 0 || strings.Contains(a.out, "lock:") {
					return errors.New(a.String())
				}
				return nil
			})
			if diff := cmp.Diff([]string{volume}, r.backupsOn(storage)); diff != "" {
				t.Errorf("backups after the fault (-want +got):\n%s", diff)
			}
			r.mustRestoreTo(volume, sum)
		}
		now := r.randomDisk(1)
		r.mustRestoreTo(r.newBackup("n1", "150 --storage "+storage), now)
	}
	if left := r.Shell("n1", "ls -A /srv/nas/targets/files/dump"); strings.Contains(left, "partial") {
		t.Errorf("interrupted backups have left files:\n%s", left)
	}
}

func TestBackupToAFullTargetFailsAndPrunesNothing(t *testing.T) {
	r := open(t)
	r.Shell("n1", "mkdir -p /var/lib/sauh/small && mount -t tmpfs -o size=48m small /var/lib/sauh/small")
	r.bothTargets("/var/lib/sauh/small")
	r.Must("n1", "qm create 150 --scsi0 nas:0.0625,format=raw")
	for _, storage := range []string{"files", "repo"} {
		r.Shell("n1", "cd /srv/nas/images/150; truncate -s 0 vm-150-disk-0.raw; truncate -s 64M vm-150-disk-0.raw")
		sum := r.randomDisk(4)
		volume := r.newBackup("n1", "150 --storage "+storage)
		r.randomDisk(64)
		r.Refused("n1", "backup create 150 --keep-last 1 --storage "+storage, "no space left")
		if diff := cmp.Diff([]string{volume}, r.backupsOn(storage)); diff != "" {
			t.Errorf("backups on the full storage (-want +got):\n%s", diff)
		}
		r.mustRestoreTo(volume, sum)
	}
}

func TestBackupInStopModeRestartsTheGuestAndRunsTheScript(t *testing.T) {
	r := open(t)
	r.bothTargets("/srv/nas/targets")
	g := r.Guest(142).On("n1").WithHA()
	boot := g.MustRespond(waitTimeout).BootID
	r.Shell("n1",
		`printf '#!/bin/sh\necho $* $STOREID ${TARGET:+target} >>/run/phases\n' >/srv/nas/hook; chmod +x /srv/nas/hook`)

	r.Must("n1", "vzdump 142 --storage files --mode suspend")
	if now := g.MustRespond(waitTimeout).BootID; now != boot {
		t.Error("suspend mode restarted the guest")
	}
	r.Must("n1", "vzdump 142 --storage files --mode stop --compress gzip --script /srv/nas/hook")
	if now := g.MustRespond(waitTimeout).BootID; now == boot {
		t.Error("stop mode did not restart the guest")
	}
	want := []string{
		"job-init files", "job-start files", "backup-start stop 142 files target", "pre-stop stop 142 files target",
		"pre-restart stop 142 files target", "post-restart stop 142 files target", "backup-end stop 142 files target",
		"log-end stop 142 files target", "job-end files",
	}
	if diff := cmp.Diff(want, strings.Split(r.Shell("n1", "cat /run/phases"), "\n")); diff != "" {
		t.Errorf("phases of the script (-want +got):\n%s", diff)
	}
	if conf := r.Must("n1", "qm config 142").out; strings.Contains(conf, "lock") || strings.Contains(conf, "freeze") {
		t.Errorf("the configuration after the backup is\n%s", conf)
	}
	if pending := r.Must("n1", "qm pending 142").out; strings.Contains(pending, "freeze") {
		t.Errorf("the pending changes after the backup are\n%s", pending)
	}
	g.Migrate("n1", "n2", true)
	g.MustRespond(waitTimeout)
}

// In the last case, the container is HA-managed, and so registered with the guard (the node's self-fencing daemon).
func TestBackupInStopModeNeverLeavesAContainerStopped(t *testing.T) {
	r := open(t)
	c := newWritingContainer(r, "nas")
	for i, interrupt := range []func(upid string){
		func(upid string) { r.Must("n1", "task cancel "+upid) },
		func(string) { r.Signal("n1", agentUnit, syscall.SIGKILL) },
		func(string) {
			r.Must("n1", "node drain n1")
			r.Must("n1", "ha maintenance off n1")
			// the migration is refused unless the drain has moved the container to another node
			r.Must("n1", "pct migrate 200 n1 --restart")
		},
		func(string) { r.Must("n1", "ha maintenance on n1") },
	} {
		if i == 3 {
			r.Must("n1", "ha add ct:200")
			r.Eventually("the guard covers the container", waitTimeout, func() error {
				if !r.Guest(200).registeredWithGuard("n1") {
					return errors.New("its cgroup is not marked")
				}
				return nil
			})
		}
		params := map[string]string{"vmid": "200", "storage": "nas", "mode": "stop", "bwlimit": "1"}
		upid, err := r.API("n1").StartBackup(r.ctx(waitTimeout), "n1", params)
		if err != nil {
			t.Fatal(err)
		}
		waitFor := func(status string) {
			t.Helper()
			r.Eventually("the container is "+status, waitTimeout, func() error {
				got, conf := r.Sauh("n3", "pct status 200"), r.Sauh("n3", "pct config 200").out
				if !strings.Contains(got.out, status) || strings.Contains(conf, "lock:") != (status == "stopped") {
					return errors.New(got.String() + conf)
				}
				return nil
			})
		}
		waitFor("stopped")
		interrupt(upid)
		waitFor("running")
		r.AwaitHealthy()
	}
	moved, err := r.Guest(200).Find()
	if err != nil || moved.Node == "n1" {
		t.Fatalf("the container is on %s, which is in maintenance (%v)", moved.Node, err)
	}
	c.mustHaveData(moved.Node)
	if left := r.backupsOn("nas"); len(left) > 0 {
		t.Errorf("interrupted backups are listed: %v", left)
	}
}
