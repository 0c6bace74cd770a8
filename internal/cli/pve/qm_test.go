package pve_test

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/cli"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/pve"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/testutil"
)

func TestMain(m *testing.M) { agenttest.Main(m) }

func TestLabNodesHaveAllPrograms(t *testing.T) {
	if diff := cmp.Diff(pve.Programs(), lab.CompatiblePrograms()); diff != "" {
		t.Error(diff)
	}
}

// The command sequences follow Proxmox VE's manual and common tutorials. Each line is one of:
//
//	COMMAND                 succeeds
//	COMMAND => PATTERN      succeeds, and its output or its warnings match
//	! COMMAND => PATTERN    fails, and its error matches
//	boot VMID               the guest starts in QEMU; its NICs lose their bridges first, which the host lacks
//
// $F is a directory with image.qcow2, image.raw and key.pub. The storages local and other are directories.
func qmExamples() map[string]string {
	return map[string]string{
		"manual: cloud-init": `
			qm create 9000 --memory 2048 --net0 virtio,bridge=vmbr0 --scsihw virtio-scsi-pci
			qm set 9000 --scsi0 local:0,import-from=$F/image.qcow2
			qm set 9000 --ide2 local:cloudinit
			qm set 9000 --boot order=scsi0
			qm set 9000 --serial0 socket --vga serial0
			qm cloudinit dump 9000 user => #cloud-config
			qm template 9000
			qm showcmd 9000 => base-9000-disk-0
			qm clone 9000 123 --name ubuntu2
			qm showcmd 123 --pretty => (?m)^  -name guest=ubuntu2,.* \\$
			qm set 123 --sshkey $F/key.pub
			qm set 123 --ipconfig0 ip=10.0.10.123/24,gw=10.0.10.1
			qm set 123 --cipassword secret-word
			qm cloudinit dump 123 network => 10.0.10.123
			qm cloudinit pending 123 => ipconfig0: ip=10.0.10.123/24
			qm cloudinit update 123
			qm set 123 --cicustom user=local:snippets/user.yaml
			boot 123`,
		"manual: managing guests": `
			qm create 300 -ide0 local:4 -net0 e1000 -cdrom local:iso/install.iso
			boot 300
			qm start 300
			qm sendkey 300 shift-a
			qm suspend 300 --todisk --skiplock
			qm start 300
			qm stop 300 -overrule-shutdown 1 --keepActive
			qm wait 300 -timeout 40
			qm set 300 -onboot 1 --tags myfirsttag;mysecondtag --allow-ksm 0
			qm set 300 -vmgenid 1
			qm set 300 -vmgenid 00000000-0000-0000-0000-000000000000
			qm set 300 -delete vmgenid
			qm set 300 --hookscript local:snippets/hook.sh
			qm set 300 --scsi0 local:1 --scsi1 local:1,discard=on
			qm move-disk 300 scsi0 other
			qm create 400
			qm move-disk 300 scsi1 --target-vmid 400 --target-disk scsi3
			qm config 400 => scsi3: local:400/vm-400-disk-0.\w+,discard=on,size=1G
			qm move_disk 300 unused0 --target-vmid 400
			qm disk unlink 400 --idlist scsi3 --idlist unused0 --force
			qm set 300 --lock backup
			! qm resize 300 scsi0 +1G => VM is locked
			qm resize 300 scsi0 +1G --skiplock
			qm unlock 300
			qm set 300 --lock backup
			! qm destroy 300 --purge => VM is locked
			qm destroy 300 --purge --skiplock 1
			! qm status 300 => 300
			qm create 600 --net0 virtio,bridge=vmbr0 --name vm600 --serial0 socket --boot order=scsi0 --scsihw virtio-scsi-pci --ostype l26 --scsi0 local:0,import-from=$F/image.raw
			qm list --full => vm600`,
		"manual: devices": `
			qm create 100 --bios ovmf --machine q35
			qm set 100 -efidisk0 local:1,format=qcow2,efitype=4m,pre-enrolled-keys=1
			qm set 100 -audio0 device=ich9-intel-hda
			qm set 100 -rng0 source=/dev/urandom,max_bytes=1024,period=1000
			qm set 100 -machine q35,viommu=intel
			boot 100
			qm set 100 -machine q35,viommu=virtio
			boot 100`,
		"manual: what Sauh lacks": `
			qm create 100
			qm set 100 -hostpci0 00:02.0 => no PCI passthrough
			qm set 100 -hostpci0 02:00,pcie=on,x-vga=on => no PCI passthrough
			qm set 100 -hostpci0 02:00,device-id=0x10f6,sub-vendor-id=0x0000 => no PCI passthrough
			qm set 100 -hostpci0 00:02.0,mdev=i915-GVTg_V5_4 => no PCI passthrough
			qm set 100 -hostpci0 mapping=gpu => no PCI passthrough
			qm set 100 -usb0 host=046d:c52b => no USB passthrough
			qm set 100 -virtiofs0 dirid=share,cache=always,direct-io=1 => cannot share directories
			qm set 100 -virtiofs1 share,cache=never,expose-xattr=1 -virtiofs2 share,expose-acl=1 => cannot share directories
			qm set 100 -amd-sev type=std,no-debug=1,no-key-sharing=1,kernel-hashes=1 => memory is not encrypted
			qm set 100 -amd-sev type=snp,allow-smt=1,no-debug=1,kernel-hashes=1 => memory is not encrypted
			qm set 100 -ivshmem size=32,name=foo => ivshmem is stored but has no effect
			qm set 100 -vga std,clipboard=vnc => clipboard=vnc is stored but has no effect
			qm set 100 -spice_enhancements foldersharing=1,videostreaming=all => has no effect
			qm create 101 --hostpci0 01:00 => no PCI passthrough
			qm create 102 --storage local --bwlimit 1000 => storage has no effect
			! qm create 103 --archive local:backup/vzdump-qemu-100.vma.zst --storage local => does not allow content type backup
			! qm enroll-efi-keys 100 => cannot add certificates
			! qm remote-migrate 100 100 host=far --target-bridge 1 => to another cluster
			! qm vncproxy 100 => does not serve VNC
			! qm cleanup 100 1 1 => does not need it
			! qm start 100 --stateuri tcp => does not support --stateuri`,
		"Ubuntu template with importdisk": `
			qm create 8000 --memory 2048 --core 2 --name ubuntu-cloud --net0 virtio,bridge=vmbr0
			qm importdisk 8000 $F/image.qcow2 local --format raw
			qm set 8000 --scsihw virtio-scsi-pci --scsi0 local:8000/vm-8000-disk-0.raw,ssd=1
			qm set 8000 --ide2 local:cloudinit,media=cdrom,size=4M
			qm set 8000 --boot c --bootdisk scsi0
			qm set 8000 --agent enabled=1,fstrim_cloned_disks=1 --ipconfig0 ip=dhcp,ip6=auto --ciuser ubuntu --ciupgrade 0
			qm disk resize 8000 scsi0 +10G
			qm template 8000
			qm clone 8000 135 --name yoshi --full
			qm clone 8000 136 --full true --storage other --format qcow2
			qm move-disk 8000 scsi0 other --delete
			qm move-disk 8000 ide2 other
			qm clone 8000 137
			qm config 137 => scsi0: other:
			boot 137`,
		"Debian template with UEFI": `
			qm create 9001 --name debian --ostype l26 --memory 1024 --balloon 0 --agent 1 --bios ovmf --machine q35 --efidisk0 local:0,pre-enrolled-keys=0 --cpu x86-64-v2-AES --socket 1 --cores 1 --numa 1 --vga serial0 --serial0 socket --net0 virtio,bridge=vmbr0,mtu=1
			qm config 9001 => efidisk0: local:\S+,efitype=4m,pre-enrolled-keys=0,size=528K
			qm set 9001 --scsihw virtio-scsi-pci --virtio0 local:0,import-from=$F/image.qcow2,discard=on
			qm set 9001 --boot order=virtio0; --scsi1 local:cloudinit
			qm set 9001 --cicustom vendor=local:snippets/user.yaml --tags Debian-Template,13,cloudinit
			qm set 9001 --sshkeys $F/key.pub --nameserver 1.1.1.1,9.9.9.9 --searchdomain example.com
			boot 9001`,
		"Rocky template": `
			qm create 9002 --name rocky --cpu cputype=max --scsihw virtio-scsi-single --hotplug disk,network,usb,memory,cpu --cpulimit .5 --startup order=1,up=30
			qm disk import 9002 $F/image.qcow2 local --target-disk scsi0
			qm set 9002 --ide0 local:cloudinit --citype nocloud --watchdog model=i6300esb,action=reset --memory 2048 --numa 1
			qm resize 9002 scsi0 20G
			qm resize 9002 scsi0 +0G
			boot 9002`,
		"Home Assistant and OPNsense scripts": `
			qm create 110 -agent 1 -machine q35 -tablet 0 -localtime 1 -bios ovmf -cores 2 -memory 1024 -name haos16.2 -tags community-script -net0 virtio,bridge=vmbr0,macaddr=02:AB:CD:EF:01:23,tag=10,mtu=1500 -onboot 1 -ostype l26 -scsihw virtio-scsi-pci
			pvesm alloc local 110 vm-110-disk-0.qcow2 4M
			qm importdisk 110 $F/image.qcow2 local -format qcow2
			qm set 110 -efidisk0 local:110/vm-110-disk-0.qcow2 -scsi0 local:110/vm-110-disk-1.qcow2,cache=writethrough,discard=on,ssd=1,size=32G -boot order=scsi0 -serial0 socket
			qm config 110 => efidisk0: \S+,efitype=4m
			qm resize 110 scsi0 10G
			qm set 110 -description '<h2>Home Assistant: ☕ 100%</h2>' -net1 virtio,bridge=vmbr1,firewall=true
			boot 110`,
		"Windows 11": `
			qm create 111 --name win11 --ostype win11 --machine q35 --bios ovmf --cores 2 --memory 1024 --scsihw virtio-scsi-single --scsi0 local:64,iothread=1,cache=writeback,discard=on --efidisk0 local:4,efitype=4m,pre-enrolled-keys=1 --tpmstate0 local:0,version=v2.0 --ide2 local:iso/install.iso,media=cdrom --ide0 local:iso/drivers.iso,media=cdrom --net0 virtio,bridge=vmbr0,firewall=1 --boot order=ide2;scsi0;net0 --agent 1 --vga virtio
			qm config 111 => tpmstate0: local:\S+,size=4M,version=v2.0
			qm set 111 --delete tpmstate0 --force
			qm set 111 -tpmstate0 local:1,version=v2.0,format=qcow2
			qm config 111 => tpmstate0: local:\S+raw,size=4M
			qm set 111 --smbios1 serial=YQ,base64=1 --cdrom none
			qm showcmd 111 => tpm-tis`,
		"Talos, Flatcar and MikroTik CHR": `
			qm create 112 --name talos-cp --cpu kvm64,flags=+aes --memory 1024 --scsi0 local:10 --cdrom local:iso/install.iso --boot order=scsi0;ide2 --smbios1 uuid=6e2c5f0a-3f0e-4a57-9c0d-1d2b8a5f7c11,serial=ZHM9bm9jbG91ZA==,base64=1 --net0 model=virtio,bridge=vmbr0
			qm set 112 --args '-cpu kvm64,+cx16,+lahf_lm,+popcnt,+sse3,+ssse3,+sse4.1,+sse4.2'
			boot 112
			qm create 113 --cores 2 --memory 1024 --net0 virtio,bridge=vmbr0 --ipconfig0 ip=dhcp
			qm disk import 113 $F/image.qcow2 local --format raw
			qm set 113 --scsi0 local:113/vm-113-disk-0.raw --boot order=scsi0 --ide2 local:cloudinit
			qm set 113 --cicustom user=local:snippets/config.ign
			boot 113
			qm create 114 --name chr-7.16 --net0 virtio,bridge=vmbr0 --bootdisk virtio0 --ostype l26 --memory 256 --onboot no --sockets 1 --cores 1 --virtio0 local:0,import-from=$F/image.raw,serial=0123456789abcdef0123456789
			qm set 114 --scsi1 local:1,serial=0123456789abcdef0123456789abcdef0123 --sata0 local:1,serial=0123456789abcdef0123456789
			boot 114`,
		"snapshots and rescans": `
			qm create 115 --scsi0 local:1,format=qcow2 --memory 128
			qm snapshot 115 before --description first
			qm set 115 --memory 256
			qm listsnapshot 115 => before
			qm config 115 --snapshot before => memory: 128
			qm showcmd 115 --snapshot before => -m \S*128
			! qm showcmd 115 --snapshot other => other
			qm rollback 115 before
			qm delsnapshot 115 before
			pvesm alloc local 115 '' 1G
			qm rescan --dryrun => unreferenced volume
			qm disk rescan --vmid 115 => unreferenced volume
			qm pending 115 => cur unused0
			qm destroy 115 --destroy-unreferenced-disks 1 --purge 1`,
	}
}

func TestQMExamples(t *testing.T) {
	if _, err := os.Stat("/usr/share/OVMF/OVMF_VARS_4M.fd"); err != nil {
		t.Skip("needs the ovmf package")
	}
	for name, script := range qmExamples() {
		t.Run(name, func(t *testing.T) {
			s := newShell(t)
			for line := range strings.Lines(strings.TrimSpace(script)) {
				s.step(strings.ReplaceAll(strings.TrimSpace(line), "$F", s.files))
			}
		})
	}
}

func TestLinkedCloneInInaccessibleDirectoryReportsRemedy(t *testing.T) {
	s := newShell(t)
	testutil.Must(t, os.Chmod(s.files, 0o700))
	s.step("qm create 100 --memory 64 --virtio0 local:0.01")
	s.step("qm template 100")
	s.step("qm clone 100 101")
	s.step("! qm start 101 => chmod o.x")
	testutil.Must(t, os.Chmod(s.files, 0o701))
	s.step("boot 101")
}

// shell runs commands against a real agent.
type shell struct {
	t             *testing.T
	node          *agenttest.Node
	socket, files string
}

func newShell(t *testing.T) *shell {
	agenttest.RequireQEMUImg(t)
	testutil.NeedQEMU(t)
	n := agenttest.NewNode(t)
	n.RealGuard()
	n.RenewLease()
	testutil.Eventually(t, "the lease is valid", func() bool { _, ok := n.Member.Protector.Lease.Valid(); return ok })
	s := &shell{t: t, node: n, socket: filepath.Join(n.Paths.Run, "qm.sock"), files: directory(t)}
	const section = "dir: %s\n\tpath %s\n\tcontent images,iso,snippets\n\n"
	n.Put(state.StorageCfgKey, fmt.Sprintf(section+section, "local", s.files, "other", directory(t)))
	for name, text := range map[string]string{
		"image.raw": strings.Repeat("data", 1<<18), "template/iso/install.iso": strings.Repeat("x", 2048),
		"template/iso/drivers.iso": strings.Repeat("x", 2048), "snippets/hook.sh": "#!/bin/sh\n",
		"snippets/user.yaml": "#cloud-config\n", "snippets/config.ign": `{"ignition":{"version":"3.3.0"}}`,
		"key.pub": "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAI" + strings.Repeat("A", 43) + " ann@example.com\n",
	} {
		file := filepath.Join(s.files, name)
		testutil.Must(t, errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, []byte(text), 0o755)))
	}
	convert := exec.CommandContext(t.Context(), "qemu-img", "convert", "-O", "qcow2", "image.raw", "image.qcow2")
	convert.Dir = s.files
	testutil.Must(t, convert.Run())

	serve(t, n.Member.Backend, s.socket)
	return s
}

// directory returns a temporary directory that QEMU's user can traverse.
func directory(t *testing.T) string {
	dir := testutil.Value(os.MkdirTemp("", "sauh-qm"))(t)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	testutil.Must(t, os.Chmod(dir, 0o711))
	return dir
}

func serve(t *testing.T, backend server.Backend, socket string) {
	srv := &http.Server{Handler: server.New(backend, server.Options{}), ConnContext: server.LocalConnContext}
	listener := testutil.Value(net.Listen("unix", socket))(t)
	served := make(chan struct{})
	go func() { defer close(served); _ = srv.Serve(listener) }()
	t.Cleanup(func() { _ = srv.Close(); <-served })
}

var (
	word   = regexp.MustCompile(`'[^']*'|\S+`)
	bridge = regexp.MustCompile(`,(bridge|tag|firewall)=\w+`)
)

func (s *shell) step(line string) {
	s.t.Helper()
	if id, ok := strings.CutPrefix(line, "boot "); ok {
		key := model.GuestConfigKey("n1", testutil.Value(model.ParseVMID(id))(s.t))
		s.node.Put(key, bridge.ReplaceAllString(s.node.Get(key), ""))
		for _, line := range []string{"qm start %s", "qm status %s => running", "qm stop %s"} {
			s.step(fmt.Sprintf(line, id))
		}
		return
	}
	text, fails := strings.CutPrefix(line, "! ")
	text, pattern, _ := strings.Cut(text, " => ")
	args := word.FindAllString(text, -1)
	for i, arg := range args {
		args[i] = strings.Trim(arg, "'")
	}
	status, out := run(s.t, s.socket, time.Now, args...)
	s.node.Sync()
	if (status != 0) != fails || !regexp.MustCompile(pattern).MatchString(out) {
		s.t.Errorf("%s\nexit status %d:\n%s", line, status, out)
	}
}

func run(t *testing.T, socket string, now func() time.Time, args ...string) (status int, output string) {
	var out bytes.Buffer
	program := cli.Program{Name: args[0], Env: command.Env{
		Socket: socket, Stdin: strings.NewReader(""), Stdout: &out, Stderr: &out, Now: now,
		Getenv: func(string) string { return "" },
	}}
	status = program.Run(t.Context(), args[1:])
	return status, out.String()
}

func TestUpdateCertsKeepsAValidCertificateUnlessForced(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "s")
	serve(t, demotest.New(t).Backend, socket)
	for flag, want := range map[string]string{"--force=0": "is valid until", "-f": "renewed the certificate"} {
		status, out := run(t, socket, time.Now, "pvecm", "updatecerts", flag)
		if status != 0 || !strings.Contains(out, want) {
			t.Errorf("%s: exit status %d: %s", flag, status, out)
		}
	}
}
