//go:build lab

package labtest

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
)

func TestContainerWithDefaultSettingsHasSnapshotsAndAnAddress(t *testing.T) {
	r := open(t)
	_, probe, _ := strings.Cut(r.probeTemplateVolume(), "/")
	r.Must("n1", "storage set nas --content images,rootdir,vztmpl,backup")
	r.onHost(fmt.Sprintf(`mkdir tree; tar xf %[1]s/template/cache/%[2]s -C tree; echo ID=rocky >tree/etc/os-release
		tar cf %[1]s/template/cache/rocky.tar -C tree .`, r.NAS(), probe))
	r.Must("n1", "ct create 200 nas:vztmpl/rocky.tar --storage nas --disk 128M --memory 128 --ip 10.10.1.200/24 "+
		"--mp0 nas:0.03,mp=/etc,backup=1 --start")
	const script = "hostname; cat /etc/hostname; grep IPADDR /etc/sysconfig/network-scripts/ifcfg-eth0; " +
		"ip -4 addr show eth0 | grep -o 'inet [^ ]*'"
	c := &probeContainer{r.Guest(200), "n1"}
	if got, err := c.TrySh(script); err != nil || got != "CT200\nCT200\nIPADDR=10.10.1.200\ninet 10.10.1.200/24" {
		t.Errorf("got %q, %v", got, err)
	}
	r.Must("n1", "ct snapshot 200 one")
	r.Must("n1", "ct clone 200 201 --snapname one")
	r.Must("n1", "ct snapshot 201 one")

	r.Must("n1", "vzdump 200 --storage nas")
	archive := regexp.MustCompile(`nas:backup/\S+`).FindString(r.Must("n1", "storage content nas").out)
	r.Must("n1", "pct restore 202 "+archive+" --storage nas --unique")
	r.Must("n1", "ct snapshot 202 one")

	a := r.Sauh("n1", "pct set 202 --ostype unmanaged")
	if a.code != 0 || !strings.Contains(a.err, "net0: ip=10.10.1.200/24 has no effect") {
		t.Errorf("an unmanaged container gives %s", a)
	}
}
