package installer_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/installer"
	"sauh.dev/sauh/internal/installer/installertest"
	"sauh.dev/sauh/internal/setup"
	"sauh.dev/sauh/internal/setup/setuptest"
	"sauh.dev/sauh/internal/testutil"
)

const password = `it's "$(x)": secret`

// labels mark a complete installation.
var labels = regexp.MustCompile(`sauh-(root|boot)`)

func planFor(t *testing.T, s *installertest.Server) *installer.Plan {
	p := &installer.Plan{Disk: s.Devices[0], Mgmt: installer.Link{NIC: "ens4"}, Cluster: installer.Link{NIC: "ens5"}}
	testutil.Must(t, errors.Join(p.SetHostName("N2.example.com"), p.SetPassword(password),
		p.SetTimeZone("Asia/Jakarta"),
		p.SetAddress("10.9.1.11/24"), p.SetGateway("10.9.1.1"), p.SetDNS("10.9.1.2"),
		p.SetClusterAddress("10.9.2.11/24")))
	return p
}

func install(t *testing.T, s *installertest.Server, p *installer.Plan) error {
	return s.Install(t.Context(), p, func(string) {})
}

func TestOnlyTheChosenDiskIsWrittenAndItIsLabeledLast(t *testing.T) {
	for _, c := range []struct {
		disk, part, loader string
		uefi               bool
	}{
		{"sda", "sda", "grub-install --target=i386-pc /dev/sda", false},
		{"nvme0n1", "nvme0n1p", "grub-install --target=x86_64-efi --force-extra-removable", true},
	} {
		s := installertest.New(t)
		s.Devices[0].Name, s.Devices[0].Children = c.disk, []installer.Disk{{Name: c.part + "7", FSType: "zfs_member"}}
		if c.uefi {
			s.Write("/sys/firmware/efi/fw_platform_size", "64")
			s.Devices[0].SectorBytes = 4096
		}
		testutil.Must(t, install(t, s, planFor(t, s)))

		changes := s.Changes()
		all := strings.Join(changes, "\n")
		for _, want := range []string{c.loader, "chpasswd <<< root:" + password, "ssh-keygen -A"} {
			if !strings.Contains(all, want) {
				t.Errorf("no command has %q:\n%s", want, all)
			}
		}
		if strings.Contains(all, "sdb") || strings.Contains(all, "sdc") || len(labels.FindAllString(all, -1)) != 2 {
			t.Errorf("another disk was changed, or the label was set early:\n%s", all)
		}
		want := []string{
			fmt.Sprintf("wipefs --all --force /dev/%s7 /dev/%s", c.part, c.disk),
			"umount --recursive " + installertest.Target,
			"e2label /dev/" + c.part + "3 sauh-boot",
			"sgdisk --change-name=4:sauh-root /dev/" + c.disk,
			"sync /dev/" + c.disk,
		}
		if diff := cmp.Diff(want, slices.Concat(changes[:1], changes[len(changes)-4:])); diff != "" {
			t.Error(diff)
		}
	}
}

func TestTheRootIsXFSByDefaultAndGRUBReadsExt4(t *testing.T) {
	for root, mkfs := range map[string]string{"xfs": "mkfs.xfs -q -f -m reflink=1", "ext4": "mkfs.ext4 -q -F"} {
		s := installertest.New(t)
		p := planFor(t, s)
		p.Ext4 = root == "ext4"
		testutil.Must(t, install(t, s, p))
		all := strings.Join(s.Changes(), "\n")
		want := fmt.Sprintf("mkfs.ext4 -q -F /dev/sda3\n%s /dev/sda4\nmount --mkdir --types=%s /dev/sda4 %s\n"+
			"mount --mkdir --types=ext4 /dev/sda3 %[3]s/boot\nunsquashfs", mkfs, root, installertest.Target)
		if !strings.Contains(all, want) {
			t.Errorf("got the commands\n%s\nwant among them\n%s", all, want)
		}
		fstab := "^UUID=uuid-of-sda4 / " + root + " .*\nUUID=uuid-of-sda3 /boot ext4 nofail.*\n" +
			"UUID=uuid-of-sda2 /boot/efi vfat umask=0077,nofail.*\n$"
		if got := s.Installed("/etc/fstab"); !regexp.MustCompile(fstab).MatchString(got) {
			t.Errorf("fstab:\n%s", got)
		}
	}
}

func TestNothingIsWrittenIfTheMediumOrTheDiskIsNotAsExpected(t *testing.T) {
	for want, change := range map[string]func(*installertest.Server){
		"medium is damaged": func(s *installertest.Server) { s.Failing = "sha256sum" },
		"BIOS cannot boot":  func(s *installertest.Server) { s.Devices[0].SectorBytes = 4096 },
		"was removed":       func(s *installertest.Server) { s.Devices = s.Devices[1:] },
		"or replaced":       func(s *installertest.Server) { s.Devices[0].Serial = "another" },
		"was not shown":     func(s *installertest.Server) { s.Devices[0].FSType = "LVM2_member" },
		"is mounted": func(s *installertest.Server) {
			s.Devices[0].Children = []installer.Disk{{MountPoint: "/mnt", PartLabel: "sauh-unfinished"}}
		},
	} {
		s := installertest.New(t)
		p := planFor(t, s)
		change(s)
		testutil.WantErrorWith(t, install(t, s, p), installer.ErrUntouched, want)
		if changes := s.Changes(); len(changes) > 0 {
			t.Errorf("%s: ran %q", want, changes)
		}
	}
}

func TestAFailedInstallationIsNotMarkedAsComplete(t *testing.T) {
	for _, failing := range []string{
		"mkfs.ext4", "mkfs.xfs", "unsquashfs", "chpasswd", "dpkg", "grub-install", "update-grub", "sync --file",
		"umount",
	} {
		s := installertest.New(t)
		s.Failing = failing
		err := install(t, s, planFor(t, s))
		if all := strings.Join(s.Changes(), "\n"); err == nil || errors.Is(err, installer.ErrUntouched) ||
			labels.MatchString(all) {
			t.Errorf("%s: got %v after\n%s", failing, err, all)
		}
	}
}

func TestEachMachineGetsItsOwnIDAndSecretsArePrivate(t *testing.T) {
	var ids []string
	for range 2 {
		s := installertest.New(t)
		p := planFor(t, s)
		p.SSHKeys = "ssh-ed25519 AAAA\n"
		testutil.Must(t, install(t, s, p))
		ids = append(ids, s.Installed("/etc/machine-id"))
		for name, want := range map[string]os.FileMode{
			"/var/lib/sauh-first-boot/settings": 0o600, "/root/.ssh/authorized_keys": 0o600, "/etc/hosts": 0o644,
		} {
			if got := testutil.Value(os.Stat(s.Root + installertest.Target + name))(t).Mode(); got != want {
				t.Errorf("%s has the mode %v, want %v", name, got, want)
			}
		}
		if _, err := os.Stat(s.Root + installertest.Target + "/etc/ssh/sshd_config.d"); err == nil {
			t.Error("SSH accepts root's password although root has a key")
		}
	}
	if len(ids[0]) != 33 || ids[0] == ids[1] {
		t.Errorf("machine IDs: %q", ids)
	}
}

func TestTheISOsRepositoryIsInstalled(t *testing.T) {
	const source = "/etc/apt/sources.list.d/sauh.sources"
	s := installertest.New(t)
	s.Write(installer.Medium+"/sauh/files"+source, "Types: deb\n")
	testutil.Must(t, install(t, s, planFor(t, s)))
	if got := s.Installed(source); got != "Types: deb\n" {
		t.Errorf("got %q", got)
	}
}

func TestInitAcceptsTheInstalledFiles(t *testing.T) {
	s, d := installertest.New(t), setuptest.New(t)
	testutil.Must(t, install(t, s, planFor(t, s)))
	for _, name := range []string{"/etc/network/interfaces", "/etc/hosts", "/etc/hostname"} {
		d.Write(name, s.Installed(name))
	}
	options := setup.Options{Node: "n2", Mgmt: "10.9.1.11", Cluster: "10.9.2.11/24", ClusterNIC: "ens5"}
	testutil.Must(t, testutil.Value(d.Plan(t.Context(), options))(t).Apply(t.Context(), func(setup.Step) {}))
	files := d.Files()
	for _, want := range []string{"bridge-ports ens4", "gateway 10.9.1.1", "address 10.9.2.11/24"} {
		if !strings.Contains(files["/etc/network/interfaces"], want) {
			t.Errorf("the interfaces lack %q:\n%s", want, files["/etc/network/interfaces"])
		}
	}
	if !strings.Contains(files["/etc/hosts"], "10.9.1.11\tn2.example.com n2\n") {
		t.Errorf("hosts:\n%s", files["/etc/hosts"])
	}
}

func TestTheFirstBoot(t *testing.T) {
	const initNode = "waitsync\ninit --yes --node n2 --mgmt 10.9.1.11 --cluster 10.9.2.11/24 --cluster-nic ens5\n"
	key := installertest.Key(time.Now().Add(time.Hour))
	join := "cluster status\ncluster join - " + key + "\n"
	for _, c := range []struct {
		name, create, key string
		// sauh is the body of a case statement on the first two arguments.
		sauh, calls, notice string
		again               bool
	}{
		{name: "stays alone", calls: initNode + "cluster status\n"},
		{
			name: "creates despite findings", create: "demo", sauh: `init*) exit 3;; *create) echo password;;`,
			calls: initNode + "cluster status\ncluster create demo --ha-profile \n",
		},
		{name: "is a member already", create: "demo", sauh: `*status) exit;;`, calls: initNode + "cluster status\n"},
		{
			name: "retries a join", key: key, sauh: `*join) [ -e tried ] || { : >tried; exit 1; };;`,
			calls: initNode + join + join,
		},
		{
			name: "gives up", key: key, sauh: `*join) printf 'bad \\n clock' >&2; exit 1;;`,
			calls: initNode + strings.Repeat(join, 20), notice: `could not enter its cluster:` + "\n" + `bad \\n clock`,
		},
		{
			name: "cannot init", key: key, sauh: `init*) echo no NIC; exit 1;;`, calls: initNode, notice: "no NIC",
			again: true,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := installertest.New(t)
			p := planFor(t, s)
			p.ClusterName, p.JoinKey = c.create, c.key
			testutil.Must(t, install(t, s, p))
			root := s.Root + installertest.Target
			for name, body := range map[string]string{
				"agetty": "", "sleep": "", "chronyc": "echo $1 >>calls; exit 1",
				"sauh": `echo "$@" $(cat) >>calls; case "$1 $2" in ` + c.sauh + ` *status) exit 1;; esac`,
			} {
				testutil.Must(t, os.WriteFile(root+"/"+name, []byte("#!/bin/sh\n"+body+"\n"), 0o755))
			}
			cmd := exec.Command("sh", root+"/var/lib/sauh-first-boot/run")
			cmd.Dir, cmd.Env = root, []string{"PATH=" + root + ":" + os.Getenv("PATH")}
			out, err := cmd.CombinedOutput()
			if (err != nil) != c.again || strings.Contains(string(out), "password") ||
				strings.Contains(string(out), key) {
				t.Errorf("got %v and the output %q", err, out)
			}
			if diff := cmp.Diff(c.calls, s.Installed("/calls")); diff != "" {
				t.Error(diff)
			}
			notice, _ := os.ReadFile(root + "/etc/issue.d/sauh-setup.issue")
			if !strings.Contains(string(notice), c.notice) || c.notice == "" && len(notice) > 0 {
				t.Errorf("the console shows %q, want %q", notice, c.notice)
			}
			if _, err := os.Stat(root + "/var/lib/sauh-first-boot"); (err == nil) != c.again {
				t.Errorf("the script's directory: %v, want it kept: %v", err, c.again)
			}
		})
	}
}

func TestTheAnswerFileComesFromTheOnlyLabeledFileSystem(t *testing.T) {
	s := installertest.New(t)
	read := func() (string, error) {
		data, err := s.ReadAnswer(t.Context())
		return string(data), err
	}
	if _, err := read(); !errors.Is(err, installer.ErrNoAnswer) {
		t.Errorf("without a label: %v", err)
	}
	s.Devices[1].Children = []installer.Disk{{Name: "sdb1", Label: "PROXMOX-AIS"}}
	if _, err := read(); !strings.Contains(fmt.Sprint(err), "/dev/sdb1 has the label PROXMOX-AIS, but no answer.toml") {
		t.Errorf("without a file: %v", err)
	}
	s.Write("/run/sauh-iso/answer/answer.toml", "text")
	if text, err := read(); text != "text" || err != nil {
		t.Errorf("got %q, %v", text, err)
	}
	if disks := testutil.Value(s.Disks(t.Context()))(t); len(disks) != 1 || disks[0].Name != "sda" {
		t.Errorf("the installation targets are %v, want only sda", disks)
	}
	s.Devices = append(s.Devices, installer.Disk{Name: "sr1", Label: "proxmox-ais"})
	if _, err := read(); !strings.Contains(fmt.Sprint(err), "/dev/sdb and /dev/sr1 both") {
		t.Errorf("with two labels: %v", err)
	}
}
