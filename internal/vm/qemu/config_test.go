package qemu

import (
	"context"
	"errors"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// node1 is a Resolver that derives its results from names only.
type node1 struct{}

func (node1) Attach(_ context.Context, volid string) (storage.Attachment, error) {
	name, ok := strings.CutPrefix(volid, "nas:")
	if !ok {
		return storage.Attachment{}, model.Errorf(model.ErrNotFound, "volume %s does not exist", volid)
	}
	f := storage.Raw
	if strings.HasSuffix(name, ".qcow2") {
		f = storage.QCOW2
	}
	return storage.Attachment{Kind: storage.KindFile, Path: "/srv/nas/images/" + name, Format: f}, nil
}

func (node1) Features(string) storage.Features { return storage.Features{} }

func (node1) Direct(path string) bool { return !strings.Contains(path, "fuse") }

func (node1) CommonCPU(accel string) []string {
	return map[string][]string{TCG: {"aes"}, KVM: {"aes", "avx"}}[accel]
}

func (node1) Machine(_ context.Context, name string) (string, error) {
	return resolveMachine(`pc    Standard PC (i440FX + PIIX, 1996) (alias of pc-i440fx-10.0)
pc-i440fx-9.2   Standard PC (i440FX + PIIX, 1996) (deprecated)
pc-q35-9.2    Standard PC (Q35 + ICH9, 2009)
q35    Standard PC (Q35 + ICH9, 2009) (alias of pc-q35-10.0)
`, name)
}

func (node1) Host() Host { return Host{IOURing: true, Nested: "vmx", VhostRegions: VhostRegionsWanted} }

func (node1) MTU(string) int { return 1500 }

func fromText(t *testing.T, text string) (Spec, error) {
	t.Helper()
	g, err := pveconf.ParseGuest([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return FromConfig(t.Context(), 100, g, "/run/sauh/qemu", TCG, node1{})
}

func TestFromConfigBuildsSpec(t *testing.T) {
	got, err := fromText(t, `agent: 1
boot: order=virtio1;net0
cores: 2
machine: pc-i440fx-9.2+pve1
memory: 1024
name: web
net0: virtio=bc:24:11:00:00:01,bridge=vmbr0,mtu=1
net3: e1000=BC:24:11:00:00:02
scsi0: nas:100/vm-100-disk-2.raw,cache=writethrough
scsihw: virtio-scsi-single
serial1: socket
balloon: 0
vga: none
smbios1: uuid=6e2c5f0a-3f0e-4a57-9c0d-1d2b8a5f7c11,base64=1,product=QW5jaG9y
sockets: 2
virtio0: nas:100/vm-100-disk-0.qcow2,size=4G,discard=on
virtio1: /srv/fuse/x.raw,werror=report
args: -device 'virtio rng' "a b" c\ d
`)
	if err != nil {
		t.Fatal(err)
	}
	want := Spec{
		VMID: 100, Name: "web", RunDir: "/run/sauh/qemu", User: 1100000100, Accel: TCG, Machine: "pc-i440fx-9.2+sauh4",
		RTC: "base=utc", MachineOptions: []string{"smm=off"},
		Globals: append([]string{"PIIX4_PM.disable_s3=1", "PIIX4_PM.disable_s4=1"}, usoGlobals()...),
		CPU:     "qemu64,+popcnt,+pni,+sse4.1,+sse4.2,+ssse3,+aes,+pclmulqdq", Sockets: 2, Cores: 2, MemoryMiB: 1024,
		UUID: "6e2c5f0a-3f0e-4a57-9c0d-1d2b8a5f7c11", SMBIOS: []string{"product=Anchor"},
		Disks: []Disk{
			{
				ID: "virtio0", Volume: "nas:100/vm-100-disk-0.qcow2", Path: "/srv/nas/images/100/vm-100-disk-0.qcow2",
				Format: storage.QCOW2, Direct: true, Discard: true, DetectZeroes: "unmap", WError: "stop",
				RError: "stop", DefaultAIO: aioIOUring,
			},
			{
				ID: "virtio1", Volume: "/srv/fuse/x.raw", Path: "/srv/fuse/x.raw", Format: storage.Raw,
				DetectZeroes: "on", WError: "report", RError: "stop", BootIndex: 100, DefaultAIO: aioThreads,
			},
			{
				ID: "scsi0", Volume: "nas:100/vm-100-disk-2.raw", Path: "/srv/nas/images/100/vm-100-disk-2.raw",
				Format: storage.Raw, WriteThrough: true, DetectZeroes: "on", WError: "stop", RError: "stop",
				DefaultAIO: aioThreads,
			},
		},
		SCSIController: "virtio-scsi-single",
		NICs: []NIC{
			{
				ID: "net0", Device: "virtio-net-pci", MAC: "BC:24:11:00:00:01", Bridge: "vmbr0", Tap: "tap100i0",
				MTU: 1500, BootIndex: 101,
			},
			{ID: "net3", Device: "e1000", MAC: "BC:24:11:00:00:02"},
		},
		Serials: []string{"socket", "socket"}, GuestAgent: true,
		Extra: []string{"-device", "virtio rng", "a b", "c d"},
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("FromConfig (-want +got):\n%s", diff)
	}
}

func TestEmptyConfigGetsDefaultsAndSerialConsole(t *testing.T) {
	got, err := fromText(t, "")
	if err != nil {
		t.Fatal(err)
	}
	if got.Name != "VM100" || got.MemoryMiB != 512 || got.Machine != "pc-i440fx-10.0+sauh2" || len(got.Serials) != 1 ||
		got.Serials[0] != "socket" {
		t.Errorf("got %+v", got)
	}
}

func TestFromConfigErrorsNameTheKey(t *testing.T) {
	for text, want := range map[string]string{
		"template: 1\n":                         "is a template",
		"virtio0: lost:100/vm-100-disk-0.raw\n": "virtio0: volume lost:100/vm-100-disk-0.raw does not exist",
		"virtio0: nas:100/base-100-disk-0.raw\n": "virtio0: nas:100/base-100-disk-0.raw is a base volume for " +
			"linked clones",
		"virtio0: /srv/x,format=vmdk\n": "format vmdk is not supported",
		"virtio0: nas:100/x,format=qcow2\n": "nas:100/x has format raw, but the configuration specifies " +
			"format=qcow2",
		"scsi0: nas:iso/a.iso\n":           "scsi0: nas:iso/a.iso is a shared read-only image",
		"virtio0: nas:100/x,media=cdrom\n": "cannot be a CD-ROM drive",
		"net0: virtio,bridge=vmbr0\n":      "no MAC address",
		"cpu: host\n":                      "requires KVM",
		"machine: pc-i440fx-3.1\n":         "does not support machine type",
		"args: 'open\n":                    "unterminated quote",
	} {
		_, err := fromText(t, text)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q in it", text, err, want)
		}
	}
}

func TestKVMOffInTheConfigurationMeansTCG(t *testing.T) {
	g, err := pveconf.ParseGuest([]byte("kvm: 0\ncpu: max\n"))
	if err != nil {
		t.Fatal(err)
	}
	s, err := FromConfig(t.Context(), 100, g, "/run", KVM, node1{})
	if err != nil || s.Accel != TCG || s.CPU != "max" {
		t.Errorf("got %+v, %v", s, err)
	}
}

func TestQEMUStartErrorsAreExplained(t *testing.T) {
	s := diskSpec()
	for _, c := range []struct {
		stderr string
		kind   error
		want   string
	}{
		{
			`qemu-system-x86_64: -blockdev {"driver":"qcow2","node-name":"drive-virtio0","file":"file-virtio0"}: ` +
				`Failed to get "write" lock` +
				"\nIs another process using the image [/srv/nas/images/100/vm-100-disk-0.qcow2]?\n",
			storage.ErrInUse, `disk image /srv/nas/images/100/vm-100-disk-0.qcow2 of guest 100 is in use by another ` +
				`process: stop that process first (Failed to get "write" lock)`,
		},
		{
			"qemu-system-x86_64: -blockdev {\"driver\":\"file\"}: Could not open '/srv/7.raw': " +
				"No such file or directory\n",
			model.ErrNotFound, "cannot open disk image /srv/7.raw of guest 100: No such file or directory",
		},
		{
			"qemu-system-x86_64: -blockdev {}: Could not open '/srv/7.raw': Permission denied\n",
			model.ErrUnavailable, "cannot open disk image /srv/7.raw of guest 100: Permission denied",
		},
		{
			"qemu-system-x86_64: -blockdev {}: Could not open '/srv/7.raw': Transport endpoint is not connected\n",
			storage.ErrUnreachable,
			"cannot open disk image /srv/7.raw of guest 100: Transport endpoint is not connected",
		},
		{
			"qemu-system-x86_64: -netdev tap,id=net0,ifname=tap100i0: could not configure /dev/net/tun (tap100i0): " +
				"Device or resource busy\n",
			model.ErrBusy, "a network interface of guest 100 is in use by another process (could not configure " +
				"/dev/net/tun (tap100i0): Device or resource busy)",
		},
		{
			"qemu-system-x86_64: cannot set up guest memory 'pc.ram': Cannot allocate memory\n",
			model.ErrUnavailable, "not enough free memory on this node to allocate 256 MiB for guest 100",
		},
		{
			"qemu-system-x86_64: warning: something\nqemu-system-x86_64: -device nonsense: 'nonsense' is not a valid " +
				"device model name\n",
			model.ErrUnavailable, "QEMU failed to start guest 100: 'nonsense' is not a valid device model name",
		},
		{"", model.ErrUnavailable, "QEMU failed to start guest 100: exit status 1"},
	} {
		err := explain(s, c.stderr, errors.New("exit status 1"))
		if !errors.Is(err, c.kind) {
			t.Errorf("%q is not %q", err, c.kind)
		}
		if diff := cmp.Diff(c.want, err.Error()); diff != "" {
			t.Errorf("(-want +got):\n%s", diff)
		}
	}
}

func TestADeviceThatCannotBeOpenedIsRefusedWithTheReason(t *testing.T) {
	const path = "/dev/zvol/tank/vm-100-disk-0"
	for _, c := range []struct {
		errno syscall.Errno
		kind  error
		want  string
	}{
		{syscall.EROFS, model.ErrUnavailable, "cannot open disk " + path + ": read-only file system"},
		{syscall.EIO, storage.ErrUnreachable, "cannot open disk " + path + ": input/output error"},
		{syscall.ENOMEDIUM, nil, ""}, // an empty drive
	} {
		err := diskOpenError(path, &os.PathError{Op: "open", Path: path, Err: c.errno})
		if !errors.Is(err, c.kind) || err != nil && err.Error() != c.want {
			t.Errorf("%v: got %v, want %q", c.errno, err, c.want)
		}
	}
}

func TestACPUModelMustBeOneThatQEMULists(t *testing.T) {
	const help = `Available CPUs:
  Broadwell             (alias configured by machine type)
x86 qemu64              (alias configured by machine type)
  host                  processor with all supported host features

Recognized CPUID flags:
  3dnow 3dnowext
`
	for name, want := range map[string]bool{
		"Broadwell": true, "qemu64": true, "host": true, "bogus": false, "3dnow": false,
	} {
		if got := listsCPUModel(help, name); got != want {
			t.Errorf("%s is known: %t", name, got)
		}
	}
	testutil.NeedQEMU(t)
	for _, model := range []string{"", "host", "x86-64-v2-AES", "x86-64-v4", "kvm64"} {
		if err := CheckCPUModel(t.Context(), pveconf.CPU{Type: model}); err != nil {
			t.Error(err)
		}
	}
	if err := CheckCPUModel(t.Context(), pveconf.CPU{Type: "bogus"}); err == nil {
		t.Error("an unknown CPU model was accepted")
	}
}
