package provision_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// importNode is a node with the real QEMU and the storage nas.
type importNode struct {
	*agenttest.Node
	t   *testing.T
	dir string
}

func newImportNode(t *testing.T) importNode {
	t.Helper()
	agenttest.RequireQEMUImg(t)
	testutil.NeedQEMU(t)
	n := agenttest.NewNode(t)
	return importNode{n, t, n.StorageFor("nas", "images,iso,snippets")}
}

func (n importNode) write(name, text string, mode os.FileMode) string {
	n.t.Helper()
	path := filepath.Join(n.dir, name)
	testutil.Must(n.t, os.MkdirAll(filepath.Dir(path), 0o755))
	testutil.Must(n.t, os.WriteFile(path, []byte(text), mode))
	return path
}

// image creates a disk of 8 MiB for guest 200.
func (n importNode) image(name, format string, snapshots ...string) string {
	n.t.Helper()
	path := n.write("images/200/"+name, "", 0o600)
	testutil.Must(n.t, storage.QemuImg(n.t.Context(), nil, "create", "-f", format, path, "8M"))
	for _, s := range snapshots {
		testutil.Must(n.t, storage.QemuImg(n.t.Context(), nil, "snapshot", "-c", s, path))
	}
	return path
}

// report returns the import's report, with one line for each finding.
func (n importNode) report(id model.VMID, file string) string {
	n.t.Helper()
	check, err := n.Member.Backend.Import.CheckImport(n.t.Context(), id, []byte(file))
	testutil.Must(n.t, err)
	var b strings.Builder
	for _, p := range check.Problems {
		fmt.Fprintf(&b, "problem: %s\n", p)
	}
	for _, l := range check.Losses {
		fmt.Fprintf(&b, "without: %s (%s)\n", l.What, l.Why)
	}
	for _, note := range check.Notes {
		fmt.Fprintf(&b, "note: %s\n", note)
	}
	return b.String()
}

// wantImport checks the report on a guest, and the configuration that it gets.
func (n importNode) wantImport(id model.VMID, file, report, stored string) {
	n.t.Helper()
	if diff := cmp.Diff(report, n.report(id, file)); diff != "" {
		n.t.Errorf("report (-want +got):\n%s", diff)
	}
	testutil.Must(n.t, n.Member.Backend.Import.ImportGuest(n.t.Context(), id, []byte(file)))
	n.Sync()
	if diff := cmp.Diff(stored, n.Get(model.GuestConfigKey("n1", id))); diff != "" {
		n.t.Errorf("configuration (-want +got):\n%s", diff)
	}
}

func TestAGuestIsImportedWithItsFileAsItIs(t *testing.T) {
	const file = `#the shop
agent: 1
cicustom: user=nas:snippets/web (new).yaml
cpu: x86-64-v2-AES
hookscript: nas:snippets/my hook.sh
ide2: nas:iso/Setup Disc (1).ISO,media=cdrom
machine: pc-q35-6.0.pxe
memory: 64
meta: creation-qemu=10.0.0,ctime=1790000000,uid=abc
parent: before
scsi0: nas:200/vm-200-disk-0.qcow2,size=8M
scsi9: nas:200/vm-200-cloudinit.raw,media=cdrom

[before]
#as it was
cpu: kvm64
scsi0: nas:200/vm-200-disk-0.qcow2,size=8M
snaptime: 1700000000
`
	n := newImportNode(t)
	testutil.WantError(t, n.Member.Backend.Import.ImportGuest(t.Context(), 200, []byte(file)), model.ErrInvalid,
		"cannot import guest 200: cicustom: volume nas:snippets/web (new).yaml does not exist")
	n.image("vm-200-disk-0.qcow2", "qcow2", "before")
	n.write("template/iso/Setup Disc (1).ISO", "CD001", 0o644)
	n.write("snippets/web (new).yaml", "#cloud-config\n", 0o600)
	n.write("snippets/my hook.sh", "#!/bin/sh\ntouch \"$0.ran\"\n", 0o700)
	n.wantImport(200, file, "", file)
	for _, name := range []string{"snippets/my hook.sh.ran", "images/200/vm-200-cloudinit.raw"} {
		if _, err := os.Stat(filepath.Join(n.dir, name)); err == nil {
			t.Errorf("the import has created %s", name)
		}
	}

	if got := n.report(200, "name: again\n"); got != "problem: guest 200 already exists on node n1\n" {
		t.Errorf("an ID that is taken: %s", got)
	}
	const taken = "volume nas:200/vm-200-disk-0.qcow2 is also in use as scsi0 of guest 200 on n1"
	if got := n.report(201, "scsi0: nas:200/vm-200-disk-0.qcow2\n"); got != "problem: scsi0: "+taken+"\n" {
		t.Errorf("a volume that is taken: %s", got)
	}
	n.wantImport(201, "cpu: kvm64\nunused0: nas:200/vm-200-disk-0.qcow2\n", "without: unused0 ("+taken+")\n",
		"cpu: kvm64\n")
}

func TestImportRefusesGuestWithUnusableImages(t *testing.T) {
	n := newImportNode(t)
	n.image("vm-200-good.raw", "raw")
	n.image("vm-200-is-qcow2.raw", "qcow2")
	n.image("vm-200-is-raw.qcow2", "raw")
	n.image("vm-200-old.vmdk", "vmdk")
	n.write("images/200/vm-200-packed.raw", "\x28\xb5\x2f\xfd", 0o600)
	n.write("images/200/vm-200-empty.raw", "", 0o600)
	n.write("template/iso/OpenCore.iso", "boot", 0o644)
	n.write("snippets/hook.sh", "", 0o600)
	cut := n.write("images/200/vm-200-cut.qcow2", "", 0o600)
	data := n.write("data", strings.Repeat("x", 4<<20), 0o600)
	testutil.Must(t, storage.QemuImg(t.Context(), nil, "convert", "-f", "raw", "-O", "qcow2", data, cut))
	testutil.Must(t, os.Truncate(cut, 2<<20))
	busy, err := os.OpenFile(n.image("vm-200-busy.raw", "raw"), os.O_RDWR, 0)
	testutil.Must(t, err)
	defer busy.Close()
	testutil.Must(t, storage.LockImage(busy))

	const good, snippet = "nas:200/vm-200-good.raw", "ide2: nas:200/vm-200-cloudinit.raw,media=cdrom\ncicustom: user="
	huge := "name: a\n\n[before]\n" + strings.Repeat("#"+strings.Repeat("x", 1022)+"\n", state.MaxGuestBytes>>10)
	for _, c := range [][2]string{
		{"memory: much", "memory"},
		{"#only a description", "has no settings"},
		{"name: a\n\n[before]\nmemory: much", "[before] memory"},
		{huge, "over the limit of 128 KiB"},
		{"scsi0: ceph:vm-200-disk-0", "scsi0: storage 'ceph' does not exist"},
		{"scsi0: " + good + "\nscsi1: " + good, "scsi1: " + good + " is also attached as scsi0"},
		{"scsi0: " + good + ",size=32G", "has only 8.0 MiB of 32.0 GiB"},
		{"name: a\n\n[PENDING]\nscsi0: " + good + ",size=32G", "[PENDING] scsi0: volume " + good + " has only"},
		{"scsi0: nas:200/vm-200-is-qcow2.raw", "must have format raw, but its content is qcow2"},
		{"scsi0: nas:200/vm-200-is-raw.qcow2", "must have format qcow2, but its content is raw"},
		{"scsi0: nas:200/vm-200-packed.raw", "decompress it with unzstd"},
		{"scsi0: nas:200/vm-200-empty.raw", "is empty"},
		{"scsi0: nas:200/vm-200-cut.qcow2,size=4M", "is incomplete or corrupt"},
		{"scsi0: " + data + ",size=32G", "has only 4.0 MiB of 32.0 GiB"},
		{"scsi0: " + cut + ",format=qcow2,size=4M", "is incomplete or corrupt"},
		{"scsi0: nas:200/vm-200-busy.raw", "is in use; stop the guest in Proxmox VE"},
		{"scsi0: nas:200/vm-200-old.vmdk", "qemu-img convert -p -f vmdk -O qcow2 vm-200-old.vmdk vm-200-old.qcow2"},
		{"scsi1: /dev/disk/by-id/ata-absent", "scsi1: /dev/disk/by-id/ata-absent does not exist on node n1"},
		{"ide0: nas:iso/OpenCore.iso,media=disk,cache=unsafe", "copy it to a volume"},
		{"ide2: nas:iso/absent.iso,media=cdrom", "ide2: volume nas:iso/absent.iso does not exist"},
		{"efidisk0: nas:200/vm-200-disk-7.raw", "efidisk0: volume nas:200/vm-200-disk-7.raw does not exist"},
		{"tpmstate0: nas:200/vm-200-disk-8.raw", "tpmstate0: volume nas:200/vm-200-disk-8.raw does not exist"},
		{snippet + "slow:snippets/user.yaml", "cicustom: storage 'slow' does not exist"},
		{"hookscript: nas:snippets/hook.sh", "is not executable"},
		{"lock: rollback\nname: a", "repeat the rollback or run `qm unlock 200` on the source first"},
		{"lock: snapshot\nname: a", "lock: snapshot: the configuration was copied during a task"},
		{"name: a\n\n[s1]\nsnapstate: prepare", "snapshot s1: it is unfinished"},
		{"net0: virtio=BC:24:11:00:00:01,bridge=vmbr77", "net0: bridge 'vmbr77' does not exist on node n1"},
		{"arch: aarch64", "aarch64 guests are not supported"},
		{"cpu: custom-office", "the custom model custom-office is not defined"},
		{"cpu: Pentium9", "QEMU refuses the guest's hardware"},
		{"machine: pc-i440fx-1.4", "does not support machine type"},
		{"memory: 16000000", "memory"},
		{"serial1: /dev/ttyAbsent", "serial1: this node has no device /dev/ttyAbsent"},
		{"args: -device usb-kbd,bus=xhci.0", "args: QEMU refuses them on this node: Bus 'xhci.0' not found"},
	} {
		got := n.report(200, c[0]+"\n")
		if !strings.HasPrefix(got, "problem: ") || strings.Count(got, "problem: ") != 1 ||
			!strings.Contains(got, c[1]) {
			t.Errorf("%.80q: want one problem with %q, got:\n%s", c[0], c[1], got)
		}
	}
}

func TestImportReportsAndRemovesUnsupportedSettings(t *testing.T) {
	n := newImportNode(t)
	n.image("vm-200-disk-0.qcow2", "qcow2", "first", "third")
	n.image("vm-200-disk-1.raw", "raw")
	n.image("vm-200-state-third.raw", "raw")
	n.wantImport(200, `hostpci0: 0000:01:00.0
lock: suspended
memory: 64
parent: third
runningmachine: pc-i440fx-4.0
scsi0: nas:200/vm-200-disk-0.qcow2,cyls=16,size=8M
unused0: nas:200/vm-200-disk-9.raw
vga: qxl
vmstate: nas:200/vm-200-state-suspend.raw
vmstatestorage: fast

[first]
ide2: nas:iso/old.iso,media=cdrom
parent: gone
scsi0: nas:200/vm-200-disk-0.qcow2,size=8M

[second]
parent: first
scsi0: nas:200/vm-200-disk-0.qcow2,size=8M
scsi1: nas:200/vm-200-disk-1.raw,size=8M

[third]
parent: second
runningmachine: pc-i440fx-8.1+pve0
scsi0: nas:200/vm-200-disk-0.qcow2,size=8M
vmstate: nas:200/vm-200-state-third.raw
`, `without: scsi0: cyls=16 (unknown option)
without: hostpci0 (the host device is not passed through to the guest)
without: unused0 (volume nas:200/vm-200-disk-9.raw does not exist)
without: vmstatestorage (storage 'fast' does not exist)
without: hibernation state (it cannot be loaded; the guest boots from its disks as after a power loss)
without: snapshot second (volume nas:200/vm-200-disk-0.qcow2 does not contain it)
without: memory of snapshot third (memory that Proxmox VE saved cannot be loaded; a rollback restores the disks)
without: vga: qxl (this version has no QXL device; the guest gets one std display, which SPICE shows)
note: after a rollback to first, change ide2: volume nas:iso/old.iso does not exist
note: nas:200/vm-200-disk-1.raw becomes an unused disk
note: nas:200/vm-200-state-third.raw becomes an unused disk
`, `hostpci0: 0000:01:00.0
memory: 64
parent: third
scsi0: nas:200/vm-200-disk-0.qcow2,size=8M
vga: qxl
unused0: nas:200/vm-200-disk-1.raw
unused1: nas:200/vm-200-state-third.raw
cpu: kvm64

[first]
cpu: kvm64
ide2: nas:iso/old.iso,media=cdrom
scsi0: nas:200/vm-200-disk-0.qcow2,size=8M

[third]
cpu: kvm64
parent: first
scsi0: nas:200/vm-200-disk-0.qcow2,size=8M
`)
}

func TestWindowsKeepsItsMachineVersionAfterPendingChangesAndRollbacks(t *testing.T) {
	newImportNode(t).wantImport(200,
		"cpu: max\nostype: win10\n\n[PENDING]\nmachine: q35\n\n[s1]\ncpu: max\nostype: win10\n",
		"note: machine: pinned to pc-i440fx-5.1, which Proxmox VE uses for this Windows guest\n",
		"cpu: max\nostype: win10\nmachine: pc-i440fx-5.1\n\n[PENDING]\nmachine: pc-q35-5.1\n\n"+
			"[s1]\ncpu: max\nmachine: pc-i440fx-5.1\nostype: win10\n")
}

func TestImportTestsQEMUArgsUnlessTheyAccessTheHost(t *testing.T) {
	n := newImportNode(t)
	macOS := `args: -device isa-applesmc,osk="` + strings.Repeat("x", 64) + `" -smbios type=2 ` +
		"-device usb-kbd,bus=ehci.0,port=2 -global nec-usb-xhci.msi=off -cpu Penryn,vendor=GenuineIntel\nmachine: q35\n"
	for _, file := range []string{macOS + "vga: vmware\n", macOS + "tablet: 0\n"} {
		if got := n.report(200, file); got != "" {
			t.Errorf("%s: %s", file, got)
		}
	}
	log := filepath.Join(n.dir, "log")
	if got := n.report(200, "args: -serial file:"+log+"\n"); !strings.HasPrefix(got, "note: args were not checked") {
		t.Errorf("args that write a file: %s", got)
	}
	if _, err := os.Stat(log); err == nil {
		t.Error("the check has run args that write a file")
	}
}

func TestATemplateIsImportedAlthoughItsClonesCannotStartHere(t *testing.T) {
	n := newImportNode(t)
	n.image("base-200-disk-0.raw", "raw")
	const file = "cpu: max\nnet0: virtio=BC:24:11:00:00:01,bridge=vmbr77\nscsi0: nas:200/base-200-disk-0.raw\n" +
		"template: 1\n"
	n.wantImport(200, file, "note: clones cannot start on this node: net0: bridge 'vmbr77' does not exist on node n1\n",
		file)
}

func TestAnImportedImageGetsAFormatThatItsStorageHolds(t *testing.T) {
	n := newImportNode(t)
	testutil.Must(t, n.Create(201, "scsi0", "nas:0,format=vmdk,import-from="+n.image("My Disk.vhdx", "vhdx")))
	n.Sync()
	if got := n.GuestConfig(201)["scsi0"]; got != "nas:201/vm-201-disk-0.raw,size=8M" {
		t.Errorf("scsi0: %s", got)
	}
}

func TestARawGuestDiskIsImportedWhateverItsGuestWroteToIt(t *testing.T) {
	n := newImportNode(t)
	id := model.VMID(201)
	for name, head := range map[string]string{"gzip": "\x1f\x8b\x08", "qcow2": "QFI\xfb\x00\x00\x00\x03"} {
		data := head + strings.Repeat("x", 1<<20-len(head))
		n.write("images/200/vm-200-disk-0.raw", data, 0o600)
		testutil.Must(t, n.Create(id, "scsi0", "nas:0,import-from=nas:200/vm-200-disk-0.raw"))
		got, err := os.ReadFile(filepath.Join(n.dir, "images", id.String(), "vm-"+id.String()+"-disk-0.raw"))
		if string(got) != data {
			t.Errorf("%s: the copy has %d bytes and starts with %.8q: %v", name, len(got), got, err)
		}
		id++
	}
}

func TestAnImportNamesSettingsThatHaveNoEffectHere(t *testing.T) {
	n := newImportNode(t)
	const nic = "net0: virtio=BC:24:11:00:00:01\n"
	n.Put(model.GuestConfigKey("n1", 300), nic)
	n.Sync()
	n.write("images/200/vm-200-tpm.raw", "nilmptws"+strings.Repeat("\x00", 2232), 0o600)
	n.write("images/200/vm-200-other.raw", strings.Repeat("x", 1<<20), 0o600)
	n.image("vm-200-blank.raw", "raw")
	for file, want := range map[string]string{
		"tpmstate0: nas:200/vm-200-tpm.raw,size=4M,version=v2.0": "",
		"tpmstate0: nas:200/vm-200-other.raw,size=4M,version=v2.0": "problem: tpmstate0: nas:200/vm-200-other.raw " +
			"contains other data",
		"tpmstate0: nas:200/vm-200-blank.raw,size=4M,version=v2.0": "note: tpmstate0: nas:200/vm-200-blank.raw " +
			"is blank",
		"affinity: 1000-1001": "without: affinity: 1000-1001",
		"ciuser: ann":         "note: ciuser has no effect",
		nic:                   "note: net0: guest 300 has the same MAC address",
		"bios: ovmf\nefidisk0: nas:200/vm-200-blank.raw,efitype=4m,pre-enrolled-keys=1": "without: Secure Boot",
	} {
		if got := n.report(200, "memory: 64\n"+file+"\n"); !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%q: want %q, got:\n%s", file, want, got)
		}
	}
}
