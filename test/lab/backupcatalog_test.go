//go:build lab

package labtest

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/testutil"
)

const catalogPassword = "a-password-that-no-log-may-have"

// catalogIDs returns the volume IDs that `sauh backup list` shows on a node.
func (r *testLab) catalogIDs(node, args string) (ids []string) {
	r.t.Helper()
	var all []client.Backup
	testutil.Must(r.t, json.Unmarshal([]byte(r.Must(node, "backup list -o json "+args).out), &all))
	for _, b := range all {
		ids = append(ids, b.ID)
	}
	return ids
}

// catalogGuest creates the stopped VM 150 with a small disk on n1, and the file /root/password.
func (r *testLab) catalogGuest() {
	r.t.Helper()
	r.Must("n1", "storage add dir own --path /var/lib/own --content images,backup")
	r.Shell("n1",
		"mkdir -p /root && echo "+catalogPassword+" >/root/password && head -c 2M /dev/urandom >/root/disk.raw")
	r.Must("n1", "vm create 150 --set scsi0=own:0,import-from=/root/disk.raw")
}

func TestBackupCatalogIsTheSameOnAllNodes(t *testing.T) {
	r := open(t)
	r.catalogGuest()
	const add = "storage add kopia vault --path /srv/nas/vault --shared --password-file "
	if got := r.Must("n1", add+"/root/password").err; !strings.Contains(got, "outside this cluster") {
		t.Errorf("no hint about the password: %s", got)
	}
	if got := r.catalogIDs("n2", ""); len(got) != 0 { // n2 caches this listing
		t.Fatalf("a new cluster has the backups %v", got)
	}
	for _, storage := range []string{"own", "vault", "vault", "vault"} {
		r.Must("n1", "backup create 150 --storage "+storage)
	}
	ids := r.catalogIDs("n2", "--storage vault --node n2")
	if all := r.catalogIDs("n3", "150"); len(ids) != 3 || len(all) != 4 {
		t.Fatalf("the repository has %v, and the cluster %v", ids, all)
	}
	archive := r.catalogIDs("n3", "--storage own")[0]
	if got := r.Must("n3", "backup show "+archive).out; !strings.Contains(got, "scsi0: own:") {
		t.Errorf("the configuration is missing: %s", got)
	}

	r.Must("n2", "backup set "+ids[0]+" --protected --notes golden")
	r.Refused("n3", "backup remove "+ids[0], "protected")
	r.Must("n3", "backup prune --storage vault --keep-last 1 --dry-run")
	if got := r.catalogIDs("n1", "--storage vault"); !slices.Equal(got, ids) {
		t.Fatalf("a dry run kept %v", got)
	}
	r.Must("n3", "backup prune --storage vault --keep-last 1")
	r.Must("n1", "vm destroy 150")
	r.Must("n2", "backup remove "+archive)

	r.Must("n1", "storage remove vault")
	r.Shell("n1", "echo wrong >/root/wrong")
	r.Refused("n1", add+"/root/wrong", "wrong password")
	r.Refused("n1", "backup list --storage vault", "no storage vault")
	r.Must("n1", add+"/root/password")
	if got := r.catalogIDs("n2", ""); !slices.Equal(got, []string{ids[0], ids[2]}) {
		t.Errorf("got %v, want the first and the last of %v", got, ids)
	}
	r.Must("n2", "backup verify "+ids[0])
	for _, node := range nodes() {
		r.NeverLogged(node, agentUnit, r.began, catalogPassword)
		r.Shell(node, "! grep -rs "+catalogPassword+" /var/lib/sauh/tasks /etc/sauh/cluster/storage.cfg")
	}
}

func TestBackupPruneSurvivesAnAgentKillAndAPowerCut(t *testing.T) {
	r := fresh(t, "prune", 1)
	r.BuildCluster()
	r.catalogGuest()
	r.Must("n1", "storage add kopia vault --path /var/lib/vault --password-file /root/password")
	for _, storage := range []string{"own", "vault", "vault", "vault", "vault", "vault", "vault"} {
		r.Must("n1", "backup create 150 --storage "+storage)
	}
	// Hard links to one archive under older names make the prune long enough to interrupt.
	r.Shell("n1", `cd /var/lib/own/dump && a=$(ls *.vma.zst) && for year in $(seq 1975 2020); do
		for day in $(seq 10 20); do n=vzdump-qemu-150-${year}_01_$day-00_00_00.vma.zst; ln $a $n; ln $a.sauh $n.sauh; done
	done`)

	faults := []func(){
		func() {
			since := r.Signal("n1", agentUnit, syscall.SIGKILL)
			r.Logged("n1", initUnit, since, "sauh-agent started")
		},
		func() { r.PowerOff("n1"); r.PowerOn("n1") },
	}
	for storage, dir := range map[string]string{"own": "/var/lib/own/dump", "vault": "/var/lib/vault"} {
		before := r.catalogIDs("n1", "--storage "+storage)
		kept := []string{before[0], before[len(before)-1]}
		r.Must("n1", "backup set "+kept[0]+" --protected")
		for _, fault := range faults {
			r.interruptPrune(storage, dir, fault)
			left := r.catalogIDs("n1", "--storage "+storage)
			t.Logf("%s: %d of %d backups are left", storage, len(left), len(before))
			if left[0] != kept[0] || left[len(left)-1] != kept[1] {
				t.Fatalf("%v must be kept, got %v", kept, left)
			}
			if storage == "own" { // the others are links of the last one, and pruning had not reached them
				left = append(left[:min(3, len(left))], kept[1])
			}
			for _, id := range left {
				r.Must("n1", "backup verify "+id)
			}
		}
		r.Must("n1", "backup prune --keep-last 1 --storage "+storage)
		if got := r.catalogIDs("n1", "--storage "+storage); !slices.Equal(got, kept) {
			t.Errorf("got %v, want %v", got, kept)
		}
	}
}

// interruptPrune stops the worker of a prune on n1 as soon as it has changed dir, injects the fault, and waits for the
// agent to return. Until then, the worker runs only between two checks.
func (r *testLab) interruptPrune(storage, dir string, fault func()) {
	r.t.Helper()
	dir = fmt.Sprintf("/proc/%d/root%s", r.Node("n1").PID, dir)
	files := func() (n int) {
		_ = filepath.WalkDir(dir, func(string, fs.DirEntry, error) error { n++; return nil })
		return n
	}
	isWorker := func(pid int) bool {
		command, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		return strings.Contains(string(command), "\x00agent\x00backup")
	}
	before, worker := files(), &os.Process{Pid: -1}
	prune := r.Exec(r.t.Context(), "n1", "sauh", "backup", "prune", "--keep-last", "1", "--storage", storage)
	testutil.Must(r.t, prune.Start())
	testutil.Must(r.t, testutil.Poll(time.Millisecond, waitTimeout, func() error {
		if !isWorker(worker.Pid) {
			pids := r.Node("n1").PIDs
			i := slices.IndexFunc(pids, isWorker)
			if i < 0 {
				return errors.New("no worker is running")
			}
			worker = testutil.Value(os.FindProcess(pids[i]))(r.t)
		}
		if err := worker.Signal(syscall.SIGSTOP); err != nil || files() != before {
			return err
		}
		return errors.Join(errors.New("the prune has not begun"), worker.Signal(syscall.SIGCONT))
	}))
	fault()
	_ = worker.Kill() // a stopped worker does not notice that its agent is gone
	r.AwaitAgents("n1")
	if prune.Wait() == nil {
		r.t.Error("the interrupted prune reported success")
	}
	r.AwaitHealthy()
}
