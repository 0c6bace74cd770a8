//go:build lab

package labtest

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

// loseAllButTheRepository reinstalls every node, and deletes everything on the NAS except the directory backups.
func (r *testLab) loseAllButTheRepository() {
	r.t.Helper()
	for _, node := range r.names {
		r.PowerOff(node)
	}
	for _, pattern := range []string{filepath.Join(r.Dir(), "nodes", "*", "lib", "*"), filepath.Join(r.NAS(), "*")} {
		for _, path := range testutil.Value(filepath.Glob(pattern))(r.t) {
			if path != filepath.Join(r.NAS(), "backups") {
				testutil.Must(r.t, os.RemoveAll(path))
			}
		}
	}
	for _, node := range r.names {
		r.PowerOn(node)
	}
	r.AwaitAgents(r.names...)
}

func TestClusterIsRebuiltFromOnlyARepository(t *testing.T) {
	const page, documented, actual = "backup.md", "/mnt/nas", "/srv/nas"
	const add = "storage add kopia backups --path /srv/nas/backups --shared"
	r := open(t)
	uuid := r.Cluster("n1").UUID
	vm := r.Guest(100).On("n2").WithHA()
	container := newWritingContainer(r, "nas")
	r.Must("n1", "qm create 150 --scsi0 nas:0.0625,format=raw --memory 64")
	r.randomDisk(8)
	sum := r.diskSum(150, "scsi0")
	r.Must("n1", "user add joe@pve")
	r.Shell("n1", "echo first | sauh "+add)
	r.newBackup("n2", "100 --storage backups") // so that n2 has a cache from before the change

	p := r.HowTo(page, "Change a repository's password")
	p.run("n3", []string{"echo second | " + p.Command()})
	r.Shell("n1", "echo first >/run/first; echo second >/run/second; : >/run/empty")
	r.Refused("n1", "storage set backups --password-file /run/first", "wrong password")
	r.Refused("n1", "storage set backups --new-password-file /run/empty", "must not be empty")
	p.run("n1", []string{"echo second | " + p.Command()})
	r.Must("n1", "backup job create nightly --all --schedule 21:00 --storage backups")
	r.Must("n1", "backup job run nightly")

	volume := func(list, guest string) string {
		t.Helper()
		all := regexp.MustCompile(`backups:backup/`+guest+`/\S+`).FindAllString(list, -1)
		if len(all) == 0 {
			t.Fatalf("no backup of %s is listed:\n%s", guest, list)
		}
		return all[0]
	}
	addRepository := func(p procedure) {
		p.run("n1", []string{"echo second | " + p.Command(documented, actual)})
	}
	mustHaveTheGuests := func() {
		t.Helper()
		vm.MustRespond(waitTimeout)
		container.mustBeRestored(200, "n1")
		if got := r.diskSum(150, "scsi0"); got != sum {
			t.Errorf("the restored disk has the checksum %s, want %s", got, sum)
		}
	}

	t.Log("only the guests")
	r.loseAllButTheRepository()
	r.BuildCluster()
	r.AwaitHealthy()
	r.Shell("n1", "echo first >/run/first")
	r.Refused("n1", add+" --password-file /run/first", "wrong password")
	p = r.HowTo(page, "Restore only the guests")
	p.Step("n1")
	addRepository(p)
	list := p.Step("n2")
	restore := p.Command()
	for _, guest := range []string{"vm/100", "ct/200"} {
		p.run("n1", []string{strings.Replace(restore, "VOLUME", volume(list, guest), 1)})
	}
	r.Must("n1", "backup restore --storage nas "+volume(list, "vm/150"))
	mustHaveTheGuests()

	t.Log("the whole cluster")
	r.loseAllButTheRepository()
	p = r.HowTo(page, "Restore the whole cluster")
	p.Step("n1")
	addRepository(p)
	list = p.Step("n1")
	p.Step("n1", "VOLUME", volume(list, "config/0"), "/root", "/run")
	p.Step("n1")
	p.Step("n1", "/root", "/run")
	p.Step("n1")
	r.joinAgain("n2")
	r.joinAgain("n3")
	r.AwaitHealthy()
	if users := r.Must("n3", "user list").out; r.Cluster("n1").UUID != uuid || !strings.Contains(users, "joe@pve") {
		t.Errorf("the cluster is %s instead of %s, with the users\n%s", r.Cluster("n1").UUID, uuid, users)
	}
	p.Step("n1")
	restore = p.Command()
	for _, guest := range []string{"vm/100", "ct/200"} {
		p.run("n3", []string{strings.Replace(restore, "VOLUME", volume(list, guest), 1)})
	}
	r.Must("n1", "backup restore --force "+volume(list, "vm/150"))
	p.Step("n1")
	mustHaveTheGuests()
	if jobs := r.Must("n2", "backup job list").out; !strings.Contains(jobs, "disabled") {
		t.Errorf("the restored cluster resumed its job automatically:\n%s", jobs)
	}
	p.Step("n1")
	r.Must("n1", "backup job run nightly")
}
