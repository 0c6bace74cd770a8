//go:build lab && machines

package machines

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/apttest"
)

const rootPassword = "correct-horse"

// Each machine keeps the ISO as its first boot device, and its answer file, to the end.
func blankMachinesBecomeAClusterFromTheISO(t *testing.T) {
	step(t, "building the ISO")
	published := t.TempDir()
	apttest.NewPublisher(t).Publish(published, debianPackage(t))
	hostWithNetwork(t, "make", "-C", repository, "iso", "REPO_URL=file:/srv/sauh", "REPO_DIR="+published)
	iso := strings.TrimSuffix(debianPackage(t), ".deb") + ".iso"
	host(t, "env", "--chdir", filepath.Dir(iso), "sha256sum", "--check", iso+".sha256")

	s := newEmptySite(t)
	n1, n2, n3 := s.addBlank(1, iso), s.addBlank(2, iso), s.addBlank(3, iso)
	s.leaseAddresses()
	n1.writeAnswer(fmt.Sprintf("source = 'from-answer'\ncidr = '%s/24'", n1.mgmt()),
		"create = 'test'\nha-profile = 'slow'")
	n3.writeAnswer("", "create = 'not valid'")
	n1.boot()
	n3.boot()
	n3.refusesItsAnswerFile()
	n2.boot()
	n2.typeUpToTheJoin()
	n1.awaitUnattended()
	fingerprint := regexp.MustCompile(`(?:[0-9A-F]{2}:){15}[0-9A-F]{2}`).FindAllString(n1.awaitBanner(), 2)

	n3.writeAnswer("", fmt.Sprintf("join = %q\nfingerprint = %q\npassword = %q",
		n1.mgmt(), strings.Join(fingerprint, ":"), rootPassword))
	n3.boot()
	n2.typeTheRest(n1, strings.Join(fingerprint, " "))
	n3.awaitUnattended()
	n2.awaitBanner()
	n3.awaitBanner()
	s.awaitCluster()
	ids := s.wantInstalledNodes()

	s.addNFS()
	n1.run("mkdir /mnt/share; mount -t 9p -o trans=virtio,ro,msize=512000 share /mnt/share")
	n1.run("cp -R " + s.copyToShare(published) + ` /srv/sauh; chmod 755 /srv/sauh
apt-get -q --error-on=any -o Dir::Etc::SourceList=- update; apt-cache madison sauh | grep -F file:/srv/sauh`)
	g := n1.createGuest(100, "nas", "")
	g.awaitWrites()
	t.Log(n1.run("sauh vm migrate 100 --to n3 --online >log 2>&1 || { cat log; false; }; tail -n 1 log"))
	g.awaitWrites()
	g.wantKVM(n3)
	g.addToHA(n3)
	n3.kill()
	g.recoveredOn([]*machine{n1, n2})
	g.verify(2)
	n3.boot()
	s.awaitCluster()
	n3.run("udevadm info --export-db | grep ID_NET_LINK_FILE=/etc/systemd/network/90-sauh-")
	if id := n3.run("cat /etc/machine-id"); !slices.Contains(ids, id) {
		t.Errorf("after the power cut, n3 has the new machine ID %s", id)
	}
}

// addBlank defines a machine with an empty disk. n1 has UEFI and a CD drive; n2 has BIOS, AHCI and e1000, like a
// VirtualBox VM; n3 has Secure Boot and the ISO on a USB drive.
func (s *site) addBlank(number int, iso string) *machine {
	m := &machine{t: s.t, site: s, name: fmt.Sprint("n", number), number: number}
	host(s.t, "qemu-img", "create", "-q", "-f", "qcow2", m.file(".qcow2"), "16G")
	m.options = strings.Fields("-m 4096 -smp 1 -device VGA,addr=2 -device ahci,id=sata,addr=6")
	add := func(format string, args ...any) {
		m.options = append(m.options, strings.Fields(fmt.Sprintf(format, args...))...)
	}
	add("-drive if=none,id=disk,format=qcow2,cache=unsafe,discard=unmap,file=%s", m.file(".qcow2"))
	m.options = append(m.options, "-drive", "if=none,id=iso,format=raw,readonly=on,file="+iso)
	if number == 3 {
		add("-device qemu-xhci,addr=7 -device usb-storage,drive=iso,bootindex=1")
	} else {
		add("-device ide-cd,drive=iso,bus=sata.1,bootindex=1")
	}
	if number == 2 {
		m.nicModel = "e1000"
		add("-device ide-hd,drive=disk,bus=sata.0,bootindex=2")
	} else {
		firmware := map[int]string{1: "4M.fd", 3: "4M.ms.fd"}[number]
		host(s.t, "cp", "/usr/share/OVMF/OVMF_VARS_"+firmware, m.file(".vars"))
		add("-machine q35,smm=on -drive if=pflash,format=raw,readonly=on,file=/usr/share/OVMF/OVMF_CODE_%s", firmware)
		add("-drive if=pflash,format=raw,file=%s", m.file(".vars"))
		add("-drive if=none,id=answer,format=raw,readonly=on,file=%s -device ide-cd,drive=answer,bus=sata.2",
			m.file(".iso"))
		add("-device %s,drive=disk,addr=3,serial=system,bootindex=2",
			map[int]string{1: "virtio-blk-pci", 3: "nvme"}[number])
	}
	m.plug(4, mgmtBridge)
	m.plug(5, clusterBridge)
	s.machines, s.nodes = append(s.machines, m), append(s.nodes, m)
	return m
}

// leaseAddresses gives each node its usual address on the management network.
func (s *site) leaseAddresses() {
	args := strings.Fields("--no-daemon --conf-file=/dev/null --port=0 --leasefile-ro --bind-interfaces --interface=" +
		mgmtBridge + " --dhcp-range=" + mgmtNetwork + "0,static")
	for _, m := range s.nodes {
		args = append(args, "--dhcp-host="+m.mac(4)+","+m.mgmt())
	}
	server := exec.Command("dnsmasq", args...)
	testutil.Must(s.t, server.Start())
	s.undo = append(s.undo, func() {
		_ = server.Process.Kill()
		_ = server.Wait()
	})
}

// writeAnswer makes the CD with the machine's answer file, with the manual's command.
func (m *machine) writeAnswer(network, cluster string) {
	nic := func(slot int) string {
		return "filter.ID_NET_NAME_MAC = '*" + strings.ReplaceAll(m.mac(slot), ":", "") + "'"
	}
	dir := m.t.TempDir()
	testutil.Must(m.t, os.WriteFile(dir+"/answer.toml", fmt.Appendf(nil, `[global]
fqdn = "%s.example.com"
keyboard = "de"
timezone = "Europe/Berlin"
root-password = %q
[network]
%s
%s
[disk-setup]
filesystem = "xfs"
filter.ID_SERIAL = "*system*"
[cluster]
cidr = "%s/24"
%s
%s
[console]
serial = "ttyS0"
`, m.name, rootPassword, network, nic(4), m.cluster(), nic(5), cluster), 0o600))
	host(m.t, "xorrisofs", "-quiet", "-r", "-V", "PROXMOX-AIS", "-o", m.file(".iso"), dir+"/answer.toml")
}

func (m *machine) wantBlankDisk() {
	m.t.Helper()
	if extents := host(m.t, "qemu-img", "map", "--force-share", "--output=json",
		m.file(".qcow2")); strings.Contains(extents, `"data": true`) {
		m.t.Fatalf("the disk of %s was written: %s", m.name, extents)
	}
}

// refusesItsAnswerFile also starts the text installer on the serial console, and switches the machine off.
func (m *machine) refusesItsAnswerFile() {
	if output := m.awaitSerial("Press Enter"); !strings.Contains(output, "answer.toml: cluster.create: ") {
		m.t.Fatalf("the error does not name the field:\n%s", output)
	}
	m.screenshot("invalid-answer")
	m.sendSerial("\r", "Bahasa Indonesia")
	m.sendSerial("\x1b[B\r", "/dev/nvme0n1")
	m.awaitSerial("dihapus")
	m.kill()
	m.wantBlankDisk()
	testutil.Must(m.t, os.Rename(m.site.log(m.name+"-console"), m.site.log(m.name+"-console-invalid")))
}

// awaitUnattended waits until the installer has finished and the installed system is booting.
func (m *machine) awaitUnattended() {
	m.t.Helper()
	until(m.t, m.name+" to be installed", func() error {
		output := read(m.t, m.site.log(m.name+"-console"))
		if strings.Contains(output, "has stopped") {
			m.t.Fatalf("%s:\n%s", m.name, output)
		}
		_, after, _ := strings.Cut(output, "Finishing")
		return errorUnless(strings.Contains(after, "Start the installed system"), "it ends with %q",
			output[max(len(output)-200, 0):])
	})
}

// awaitBanner returns the login screen of a node that has entered its cluster.
func (m *machine) awaitBanner() string {
	m.t.Helper()
	m.awaitScreen("first-boot", "https://"+m.mgmt()+":8006/")
	m.until(m.name+" to finish its first boot", "test ! -e /var/lib/sauh-first-boot")
	m.run("sauh cluster status")
	until(m.t, "the login prompt of "+m.name+" to name the cluster", func() error {
		screen, err := m.screen()
		return errorUnless(err == nil && strings.Contains(screen, " test") && !strings.Contains(screen, "setting up"),
			"%v: %s",
			err, screen)
	})
	return m.awaitScreen("login", "login:")
}

func (m *machine) typeUpToTheJoin() {
	for _, page := range [][3]string{
		{"01-start", "Press Enter", "\n"},
		{"02-language", "Choose a language", "\n"},
		{"03-disk", "/dev/sda (no data found) 16 GiB", "\n"},
		{"04-name", "Host name", "n2\n" + rootPassword + "\ntypo\n\n\n"},
		{"05-error", "the passwords differ", rootPassword + "\n\n\n"},
		{"06-nic", m.mac(4), "\n"},
		{"07-lease", "Address " + m.mgmt() + "/24", "\n\n\n\n"},
		{"08-second-nic", "None: use one network", "\n"},
		{"09-cluster-address", "only the nodes use", mgmtNetwork + "50/24\n\n"},
		{"10-overlap", "must not overlap", keyClear + clusterNetwork + "1/24\n\n"},
		{"11-in-use", "already has the address", keyClear + m.cluster() + "/24\n\n"},
		{"12-cluster", "Decide later", "\n"},
		{"13-create", "Cluster name", "\n\n"},
		{"13-profile", "Slow: for VMs", "\x1b"},
		{"13-create", "Cluster name", "\x1b"},
		{"12-cluster", "Decide later", keyDown + "\n"},
	} {
		m.awaitScreen(page[0], page[1])
		m.press(page[2])
	}
}

func (m *machine) typeTheRest(member *machine, fingerprint string) {
	m.awaitScreen("14-member", "Member's address")
	m.press(member.mgmt() + "\n\n")
	m.awaitScreen("15-fingerprint", fingerprint)
	m.press(rootPassword + "\n\n")
	m.awaitScreen("16-confirm", "ERASED: /dev/sda")
	m.wantBlankDisk()
	m.press("sda\n\n")
	m.awaitScreen("17-progress", "Copying the system")
	m.awaitScreen("18-finished", "https://"+m.mgmt()+":8006/")
	m.press("\n")
	m.awaitSerial("Start the installed system")
}

// wantInstalledNodes checks what the installer has set up, and returns the nodes' machine IDs and host keys.
func (s *site) wantInstalledNodes() (ids []string) {
	for _, m := range s.nodes {
		ids = append(ids, m.run("cat /etc/machine-id"), m.run("cut -d ' ' -f 2 /etc/ssh/ssh_host_ed25519_key.pub"))
		m.run("ip -br address show vmbr0 | grep -F " + m.mgmt() + "; ip -br address | grep -F " + m.cluster())
		m.run("ceph-osd --version; lxc-start --version; mount.nfs -V; test -z \"$(find /lib/modules -name 'zfs.ko*')\"")
		if failed := m.run("systemctl --failed --no-legend"); failed != "" {
			s.t.Errorf("%s has failed units:\n%s", m.name, failed)
		}
	}
	if len(slices.Compact(slices.Sorted(slices.Values(ids)))) != len(ids) {
		s.t.Errorf("machine IDs or host keys are repeated: %q", ids)
	}
	s.nodes[0].run("date +%Z | grep CE; grep de /etc/default/keyboard")
	s.nodes[1].run("apt-get install --simulate zfsutils-linux | grep 'Inst zfs-dkms'")
	s.nodes[2].run("mokutil --sb-state | grep 'SecureBoot enabled'")
	return ids
}
