//go:build lab

package labtest

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// slowBackup starts a backup to the storage nas that lasts for minutes, and returns its task when data is being read.
func (g *guest) slowBackup(node string) string { return g.backupAt(node, 100) }

func (g *guest) backupAt(node string, bandwidthKiB int) (upid string) {
	r := g.r
	r.t.Helper()
	params := map[string]string{"vmid": g.id.String(), "storage": "nas", "bwlimit": strconv.Itoa(bandwidthKiB)}
	upid, err := r.API(node).StartBackup(r.ctx(waitTimeout), node, params)
	if err != nil {
		r.t.Fatal(err)
	}
	r.Eventually("the backup reads the disks", waitTimeout, func() error {
		task, err := r.API(node).Task(r.ctx(waitTimeout), upid)
		if err == nil && task.End != 0 {
			r.t.Fatalf("the backup has already finished: %s", task.ExitStatus)
		}
		if err == nil && (task.Progress == nil || task.Progress.TransferredBytes == 0) {
			err = fmt.Errorf("the task is %+v", task)
		}
		return err
	})
	return upid
}

// backupWorkers lists the processes that move a node's backup data.
func (r *testLab) backupWorkers(node string) ([]int, error) {
	return sys.Cgroup(filepath.Join(r.Cgroup(node), "sauh", "backup")).Procs()
}

// cloneWriters lists the processes through which a node's agent writes the volumes of a clone.
func (r *testLab) cloneWriters(node string) (pids []int, err error) {
	all, err := r.unitPIDs(node, agentUnit)
	for _, pid := range all {
		if name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid)); string(name) == "qemu-nbd\n" {
			pids = append(pids, pid)
		}
	}
	return pids, err
}

// suspend stops the processes that find returns for a node, until resume is called.
func (r *testLab) suspend(node string, find func(string) ([]int, error)) (resume func()) {
	r.t.Helper()
	var pids []int
	r.Eventually("there is a process to stop", waitTimeout, func() (err error) {
		if pids, err = find(node); err == nil && len(pids) == 0 {
			err = model.ErrNotFound
		}
		return err
	})
	signal := func(sig syscall.Signal) {
		for _, pid := range pids {
			_ = syscall.Kill(pid, sig) // it may have exited
		}
	}
	r.stopped = append(r.stopped, pids...)
	signal(syscall.SIGSTOP)
	return func() { signal(syscall.SIGCONT) }
}

// mustWriteMore waits until the guest has written enough verification records to reach blocks that it has not changed
// since the backup or clone began.
func (l *writeVerifier) mustWriteMore() {
	const records = 2 * 64 << 10 / 512
	l.g.r.t.Helper()
	for want := l.Acknowledged() + records; l.Acknowledged() < want; {
		l.MustProgress(waitTimeout)
	}
}

// mustBeReleased waits until a running guest has no lock, and its QEMU has nothing left of a capture (the point-in-time
// view of its disks that a backup or clone reads).
func (g *guest) mustBeReleased(node string) {
	r := g.r
	r.t.Helper()
	r.Eventually("the guest is released", waitTimeout, func() error {
		if row, err := g.FindAt(node); err != nil || row.Lock != "" || row.Status != "running" {
			return fmt.Errorf("%+v: %w", row, err)
		}
		conn, err := g.monitor(r.ctx(waitTimeout), node)
		if err != nil {
			return err
		}
		defer conn.Close()
		var nodes json.RawMessage
		err = conn.Execute(r.ctx(waitTimeout), "query-named-block-nodes", map[string]bool{"flat": true}, &nodes)
		if strings.Contains(string(nodes), "copy-before-write") || strings.Contains(string(nodes), "scratch") {
			err = fmt.Errorf("QEMU has %s", nodes)
		}
		return err
	})
}

// mustBeConsistent checks that a stopped clone or restore has both raw disks from the same instant. The original guest
// wrote each numbered verification record to both disks (mirrorLedger), so the second may lack only the last record.
func (r *testLab) mustBeConsistent(id model.VMID) {
	r.t.Helper()
	var records [2]int
	for i := range records {
		file := fmt.Sprintf("/srv/nas/images/%d/vm-%[1]d-disk-%d.raw", id, i)
		count := fmt.Sprintf("tail -c +%d %s | grep -ao SAUHLEDG | wc -l", 32<<20+1, file)
		records[i], _ = strconv.Atoi(r.Shell("n1", count))
	}
	if ahead := records[0] - records[1]; records[1] == 0 || ahead < 0 || ahead > 1 {
		r.t.Errorf("the disks of guest %d have %d and %d records", id, records[0], records[1])
	}
}

func TestBackupAndCloneAreConsistentAndNeverStallTheGuest(t *testing.T) {
	r := open(t)
	r.Must("n1", "storage set nas --content images,backup")
	g := r.Guest(160)
	g.mirrorLedger, g.params = true, map[string]string{"virtio1": "nas:0.125,format=raw"}
	l := g.On("n1").StartWriteVerifier()
	l.mustWriteMore()

	before := time.Now()
	upid := g.backupAt("n1", 4096)
	resume := r.suspend("n1", r.backupWorkers)
	l.mustWriteMore()
	r.Refused("n1", "vm stop 160", "VM is locked (backup)")
	resume()
	if err := r.API("n1").WaitTask(r.ctx(waitTimeout), upid, nil, nil); err != nil {
		t.Fatal(err)
	}
	g.mustBeReleased("n1")

	cloned := make(chan cliResult, 1)
	go func() { cloned <- r.Sauh("n1", "vm clone 160 161 --bwlimit 4096") }()
	resume = r.suspend("n1", r.cloneWriters)
	l.mustWriteMore()
	resume()
	if a := <-cloned; a.code != 0 {
		t.Fatal(a)
	}
	r.mustBeConsistent(161)

	g.slowBackup("n1")
	r.Signal("n1", agentUnit, syscall.SIGKILL)
	l.mustWriteMore()
	r.AwaitHealthy()
	g.mustBeReleased("n1")
	l.MustBeIntact()

	volumes := r.backupsOn("nas")
	if len(volumes) != 1 {
		t.Fatalf("the backups are %q", volumes)
	}
	r.Must("n1", "qm stop 160")
	r.Must("n1", "qmrestore "+volumes[0]+" 162 --storage nas")
	r.mustBeConsistent(162)
	r.Must("n1", "qm start 162") // it has the IP address of the original guest
	g.MustRespond(waitTimeout)
	if lost, _ := l.MustBeIntactUntil(before); lost == 0 {
		t.Error("the backup contains data written after it started")
	}
}

func TestBackupYieldsToHA(t *testing.T) {
	r := open(t)
	r.Must("n1", "storage set nas --content images,backup")
	g := r.Guest(163).On("n3")
	interrupted := func(node, upid, by string) {
		t.Helper()
		if err := r.API(node).WaitTask(r.ctx(waitTimeout), upid, nil, nil); err == nil ||
			!strings.Contains(err.Error(), by) {
			t.Errorf("the backup ended with %v, want an interruption by %q", err, by)
		}
	}

	upid := g.slowBackup("n3")
	g.WithHA()                       // adding the guest to HA does not cancel the backup
	r.suspend("n3", r.backupWorkers) // so that the backup worker does not notice QEMU's crash
	crashed := g.QEMU()
	if err := syscall.Kill(crashed.pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	interrupted("n3", upid, "HA: start")
	g.AwaitExit(crashed)
	g.mustBeReleased("n3")
	g.MustRespond(waitTimeout)

	l := g.StartWriteVerifier()
	g.slowBackup("n3")
	poweredOff := r.PowerOff("n3")
	g.MustStartElsewhere("n3", poweredOff)
	g.MustRespond(waitTimeout)
	row, err := g.Find()
	if err != nil {
		t.Fatal(err)
	}
	g.mustBeReleased(row.Node)

	upid = g.slowBackup(row.Node)
	r.Must("n1", "node drain "+row.Node)
	interrupted(row.Node, upid, "HA: migration")
	l.MustProgress(waitTimeout)
	l.MustBeIntact()

	if row, err = g.Find(); err != nil {
		t.Fatal(err)
	}
	upid = g.slowBackup(row.Node)
	r.Must("n1", "ha set vm:163 --state stopped")
	interrupted(row.Node, upid, "HA: stop")
	g.MustBe("stopped", row.Node, waitTimeout)
	if volumes := r.backupsOn("nas"); len(volumes) > 0 {
		t.Errorf("interrupted backups are listed: %q", volumes)
	}
}

func TestBackupOfAGuestThatHasStartedElsewhereIsNotListedIfItsAgentIsKilled(t *testing.T) {
	r := open(t)
	r.Must("n1", "storage set nas --content images,backup")
	g := r.Guest(168).On("n3").WithHA()
	r.Must("n1", "vm stop 168")
	g.MustBe("stopped", "n3", waitTimeout)
	g.backupAt("n3", 4096)
	resume := r.suspend("n3", r.backupWorkers)
	hung := r.Signal("n3", agentUnit, syscall.SIGSTOP)
	r.Eventually("the guest is requested to start", waitTimeout, func() error {
		if a := r.Sauh("n1", "ha set vm:168 --state started"); a.code != 0 { // n3 may have been the etcd leader
			return fmt.Errorf("%s", a)
		}
		return nil
	})
	g.MustStartElsewhere("n3", hung)
	resume()
	r.Eventually("the worker has read everything", waitTimeout, func() error {
		if checksums, _ := filepath.Glob(filepath.Join(r.NAS(), "dump", "*.sauh")); len(checksums) == 0 {
			return errors.New("the archive has no checksum yet")
		}
		return nil
	})
	r.Signal("n3", agentUnit, syscall.SIGKILL)
	r.AwaitHealthy()
	if volumes := r.backupsOn("nas"); len(volumes) > 0 {
		t.Errorf("the storage has %q", volumes)
	}
}

func TestBackupLetsReplicationContinue(t *testing.T) {
	r := open(t)
	r.ownStorage()
	r.Must("n1", "storage set nas --content images,backup")
	g := r.Guest(165)
	g.storage, g.mirrorLedger, g.params = "own", true, map[string]string{"virtio1": "own:1,format=raw"}
	l := g.On("n1").StartWriteVerifier()
	job := map[string]string{"target": "n2", "schedule": "every 2s"}
	if err := r.API("n1").AddReplication(r.ctx(waitTimeout), "165-0", job); err != nil {
		t.Fatal(err)
	}
	r.SyncedAfter("165-0", 0)
	g.WithHA()

	upid := g.backupAt("n1", 4096)
	resume := r.suspend("n1", r.backupWorkers)
	r.SyncedAfter("165-0", r.SyncedAfter("165-0", time.Now().Unix()).Sync)
	resume()
	if err := r.API("n1").WaitTask(r.ctx(waitTimeout), upid, nil, nil); err != nil {
		t.Fatal(err)
	}

	g.slowBackup("n1")
	synced := time.Now()
	r.SyncedAfter("165-0", synced.Unix())
	r.PowerOff("n1")
	_, _ = l.running.Stop()
	g.MustBe("running", "n2", waitTimeout)
	g.MustRespond(waitTimeout)
	l.MustBeIntactUntil(synced)
}
