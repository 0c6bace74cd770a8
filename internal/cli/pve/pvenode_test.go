package pve_test

import (
	"os"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/cli/clitest"
	"sauh.dev/sauh/internal/testutil"
)

func TestSynopsisOfPvenodeAndTheSmallPrograms(t *testing.T) {
	n := demotest.New(t)
	chain, key := n.CustomCertificate()
	data := n.Dir + "/dns.txt"
	testutil.Must(t, os.WriteFile(data, []byte("HOOK=/bin/true\n"), 0o600))
	clitest.Run(t, n.Backend, strings.NewReplacer("CHAIN", chain, "KEY", key, "DATA", data).Replace(`
pvenode acme account list => \A\z
! pvenode acme account info => 'default'
! pvenode acme account register default => needs CONTACT
! pvenode acme account register default a@example.com => answer 0, 1 or 2
pvenode config set --acme domains=n1.example.com --description rack
pvenode conf get => \A#rack\nacme: domains=n1.example.com\n\z
pvenode acme plugin add dns script --api hook --data DATA
pvenode acme plugin set script --validation-delay 5
pvenode acme plugin config script --output-format json => "validation-delay":5
pvenode acme plugin list --noborder => ^hook .* script
pvenode acme plugin remove script
! pvenode acme cert order => 'default'
pvenode cert set CHAIN KEY --force --restart => cloud.example.org
pvenode cert info --noborder => ^filename +pve-ssl.pem.*^filename +pveproxy-ssl.pem
pvenode cert delete 1
pvenode cert info --output-format json => \A\[\{[^{]*\}\]
pvenode startall
pvenode task list --noborder => ^UPID:n1:\S+ +startall .* OK
! pvenode task log UPID:n1:none
! pvenode wakeonlan n2 => BMC
pvesubscription get => ^status: notfound
pvereport => n1
pve-firewall status => \AStatus: disabled/running\n\z`))
}

func TestPvesmPathNamesAVolumeThatDoesNotExistYet(t *testing.T) {
	n := demotest.New(t)
	clitest.Run(t, n.Backend, `
pvesm path nas:vztmpl/later.tar.zst => \A/\S+/nas/template/cache/later.tar.zst\n\z
pvesm path nas:iso/later.iso => /nas/template/iso/later.iso$
pvesm path nas:snippets/later.yaml => /nas/snippets/later.yaml$
pvesm path nas:import/later.qcow2 => /nas/import/later.qcow2$
pvesm path nas:100/vm-100-disk-9.raw => /nas/images/100/vm-100-disk-9.raw$
pvesm path nas:backup/vzdump-qemu-100-2030_01_02-03_04_05.vma.zst => /nas/dump/vzdump-qemu-100-2030
! pvesm path nas:iso/../../secret.iso
! pvesm path nas:backup/../secret
! pvesm path none:iso/later.iso => does not exist`)
}
