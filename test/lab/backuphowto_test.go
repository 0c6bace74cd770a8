//go:build lab

package labtest

import (
	"regexp"
	"strings"
	"testing"
)

func TestBackupHowTo(t *testing.T) {
	const page, documented, actual = "backup.md", "/mnt/nas", "/srv/nas"
	r := open(t)
	g := r.Guest(100).On("n1")
	writes := g.StartWriteVerifier()
	p := r.HowTo(page, "Add a backup storage")
	p.run("n1", []string{"echo correct-horse | " + p.Command(documented, actual)})
	p.Step("n1", documented, actual)

	p = r.HowTo(page, "Back up a guest")
	volume := strings.Fields(p.Step("n2"))[1]
	if list := p.Step("n3"); !strings.Contains(list, volume) || !strings.Contains(list, "before the upgrade") {
		t.Errorf("the list lacks %s or its notes:\n%s", volume, list)
	}
	writes.MustProgress(waitTimeout)

	p = r.HowTo(page, "Schedule backups")
	p.Step("n2")
	p.Step("n2")
	if jobs := p.Step("n3"); !strings.Contains(jobs, "OK") {
		t.Errorf("the job has not succeeded:\n%s", jobs)
	}
	if uncovered := p.Step("n3"); strings.Contains(uncovered, "100") {
		t.Errorf("the job does not cover the guest:\n%s", uncovered)
	}
	if log := r.Shell("n1", "cat /var/lib/sauh/tasks/*vzdump*"); !strings.Contains(log, "read only the changes") {
		t.Errorf("the second backup was not incremental:\n%s", log)
	}
	writes.MustBeIntact()
	volume = regexp.MustCompile(`backups:backup/vm/\S+`).FindString(r.Must("n1", "backup list 100").out)

	r.HowTo(page, "Verify a backup").Run("n2", "VOLUME", volume)
	p = r.HowTo(page, "Restore a guest")
	p.Step("n2", "VOLUME", volume)
	p.Run("n2", "VOLUME", volume)
	g.MustRespond(waitTimeout)

	r.newBackup("n1", "100 --storage backups")
	r.newBackup("n1", "100 --storage backups")
	r.HowTo(page, "Delete old backups").Run("n3", "VOLUME", volume)
	list := r.Must("n1", "backup list 100").out
	if strings.Count(list, "backups:") != 2 || !strings.Contains(list, volume) {
		t.Errorf("want the protected backup and the newest one, got\n%s", list)
	}

	_, name, _ := strings.Cut(r.newBackup("n1", "100 --storage archives"), ":backup/")
	r.HowTo(page, "Move in from Proxmox VE").Step("n3", "ARCHIVE", "/srv/nas/archives/dump/"+name)
	if conf := r.Must("n1", "vm config 300").out; !strings.Contains(conf, g.name()) {
		t.Errorf("the guest restored from the archive has the configuration\n%s", conf)
	}
}
