//go:build lab

package labtest

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/lab/image"
)

// The result of copying /etc/pve with scp, which duplicates the guests of the source node.
const (
	oldGuest = `agent: 1,fstrim_cloned_disks=1
boot: order=virtio0;ide2;net0
cores: 1
ide2: none,media=cdrom
memory: 128
meta: creation-qemu=8.1.5,ctime=1702900000
name: old
net0: virtio=BC:24:11:5A:10:01,bridge=vmbr0,firewall=1
numa: 0
ostype: l26
parent: before
smbios1: uuid=6b1f8d53-7f0a-4d3b-9f25-1c2a3b4d5e6f
virtio0: nas:160/vm-160-disk-0.qcow2
vmgenid: 2f6a4d1b-0f4e-4f0d-8b43-8a3fd9a7c1e2

[PENDING]
memory: 256

[before]
memory: 256
name: old
net0: virtio=BC:24:11:5A:10:01,bridge=vmbr0
runningmachine: pc-i440fx-8.1+pve0
snaptime: 1710000000
virtio0: nas:160/vm-160-disk-0.qcow2
vmstate: nas:160/vm-160-state-before.raw
`
	oldStorages = "lvmthin: local-lvm\n\tthinpool data\n\tvgname pve\n\tcontent rootdir,images\n\nnfs: nas\n" +
		"\texport /tank\n\tpath /mnt/pve/nas\n\tserver 192.168.1.9\n\tcontent images\n"
)

func TestAGuestOfProxmoxVEIsImportedAndRuns(t *testing.T) {
	r := open(t)
	g := r.Guest(160)
	disks := filepath.Join(r.NAS(), "images/160")
	for name, text := range map[string]string{
		"nodes/pve1/qemu-server/160.conf": oldGuest,
		"qemu-server/160.conf":            oldGuest,
		"nodes/pve2/qemu-server/161.conf": "name: elsewhere\nscsi0: local-lvm:vm-161-disk-0,size=8G\n",
		"nodes/pve1/lxc/162.conf":         "hostname: dns\nrootfs: local-lvm:vm-162-disk-0,size=8G\n",
		"storage.cfg":                     oldStorages,
		"ha/resources.cfg":                "vm: 160\n\tgroup prefer-pve1\n\tstate started\n",
	} {
		path := filepath.Join(r.NAS(), "etc-pve", name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.MkdirAll(disks, 0o755); err != nil {
		t.Fatal(err)
	}
	disk := filepath.Join(disks, "vm-160-disk-0.qcow2")
	from := filepath.Join(r.NAS(), strings.TrimPrefix(g.disk(image.Config{}), "/srv/nas"))
	for _, args := range [][]string{
		{"convert", "-f", "raw", "-O", "qcow2", from, disk}, {"snapshot", "-c", "before", disk},
	} {
		if out, err := exec.CommandContext(t.Context(), "qemu-img", args...).CombinedOutput(); err != nil {
			t.Fatalf("qemu-img %v: %v %s", args, err, out)
		}
	}

	reported := r.Must("n1", "import pve /srv/nas/etc-pve").out
	for _, want := range []string{
		"160 old: can be imported without:", "run `sauh ha add vm:160` to restore it",
		"161 elsewhere: cannot be imported", "`sauh storage add lvmthin local-lvm --vgname pve --thinpool data`",
		"162 dns: cannot be imported", "rootfs: storage 'local-lvm' does not exist",
		"nothing was changed: 1 of 3 guests can be imported",
	} {
		if !strings.Contains(reported, want) {
			t.Errorf("the output does not contain %q:\n%s", want, reported)
		}
	}
	r.Must("n1", "import pve /srv/nas/etc-pve --apply 160")
	r.Must("n1", "vm start 160")
	g.MustRespond(waitTimeout)
	if conf := r.Must("n1", "vm config 160").out; !strings.Contains(conf, "memory: 256") {
		t.Errorf("the guest started without its pending changes:\n%s", conf)
	}
	r.Must("n1", "vm rollback 160 before --start")
	g.MustRespond(waitTimeout)
	r.Must("n1", "vm stop 160")
	r.Must("n1", "vm destroy 160")
}

func TestImportedGuestStartsWithCopiedDisks(t *testing.T) {
	r := open(t)
	g := r.Guest(163)
	boot, err := os.ReadFile(filepath.Join(r.NAS(), strings.TrimPrefix(g.disk(image.Config{}), "/srv/nas")))
	if err != nil {
		t.Fatal(err)
	}
	for name, content := range map[string][]byte{
		"copied/qemu-server/163.conf": []byte(`args: -device usb-kbd,bus=ehci.0,port=2
boot: order=virtio0
ide2: local:iso/Setup Disc (1).ISO,media=cdrom
machine: q35
memory: 256
net0: virtio=BC:24:11:5A:10:03,bridge=vmbr0
virtio0: fast:base-900-disk-0/vm-163-disk-0
virtio1: slow:vm-163-disk-0,size=1M
`),
		"images/163/vm-163-disk-0-fast.raw": boot,
		"images/163/vm-163-disk-0-slow.raw": make([]byte, 1<<20),
		"template/iso/Setup Disc (1).ISO":   make([]byte, 1<<20),
	} {
		path := filepath.Join(r.NAS(), name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, content, 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	reported := r.Must("n1", "import pve /srv/nas/copied --storage fast=nas,slow=nas,local=nas --apply").out
	if !strings.Contains(reported, "163: can be imported\n") {
		t.Errorf("the report:\n%s", reported)
	}
	r.Must("n1", "vm start 163")
	g.MustRespond(waitTimeout)
	r.Must("n1", "vm migrate 163 --online --to n2")
	g.MustRespond(waitTimeout)
	r.Must("n2", "vm stop 163")
	r.Must("n2", "vm destroy 163")
}
