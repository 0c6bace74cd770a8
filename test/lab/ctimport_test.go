//go:build lab

package labtest

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// The test follows the remedy that the import prints for a subvolume, whose UIDs and GIDs are shifted.
func TestContainerIsImportedFromASubvolumeOfProxmoxVE(t *testing.T) {
	r := open(t)
	_, template, _ := strings.Cut(r.probeTemplateVolume(), "/")
	c := &probeContainer{r.Guest(130), "n1"}
	const dir = "/srv/nas/proxmox"
	t.Cleanup(func() { _ = os.RemoveAll(filepath.Join(r.NAS(), "proxmox")) })
	r.Shell("n1", "mkdir -p "+dir+"/tree "+dir+"/pve/lxc /srv/nas/images/130 && cd "+dir+
		" && tar -xzf /srv/nas/template/cache/"+template+" -C tree && chown -hR 100000:100000 tree && printf '"+
		`hostname: old\nmemory: 128\nnet0: `+c.nic("")+
		`\nrootfs: local-zfs:subvol-130-disk-0,future=1,size=256M\nunprivileged: 1\n`+
		"' >pve/lxc/130.conf")
	const command = "sauh import pve " + dir + "/pve --storage local-zfs=nas"
	report := r.Shell("n1", command)
	remedy := regexp.MustCompile("`(d=[^`]+)`").FindStringSubmatch(report)
	if remedy == nil {
		t.Fatalf("the report has no command:\n%s", report)
	}
	r.Shell("n1", "pvesm() { echo "+dir+"/tree; }; cd /srv/nas/images/130 && "+remedy[1])
	if report = r.Shell("n1", command+" --apply"); !strings.Contains(report, "rootfs: future=1 (") {
		t.Errorf("the report does not list what is lost:\n%s", report)
	}
	const raw = "lxc.cap.drop: sys_time"
	r.Shell("n1", "echo '"+raw+"' >>/etc/sauh/cluster/lxc/130.conf")
	if got := r.Shell("n1", "pct config 130; sauh ct config 130"); strings.Count(got, raw) != 2 {
		t.Errorf("both commands must show the raw key:\n%s", got)
	}
	r.Shell("n2", "pct start 130")
	c.MustRespond(waitTimeout)
	c.MustPrint("hostname; touch /new; stat -c %u /new /etc/passwd", "old\n0\n0")
}
