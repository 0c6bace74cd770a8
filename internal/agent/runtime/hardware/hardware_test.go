package hardware_test

import (
	"context"
	"io/fs"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/runtime/hardware"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

func TestDevicesAreReadFromSysfs(t *testing.T) {
	root := fstest.MapFS{
		"usr/share/misc/pci.ids": {
			Data: []byte("#\n1af4  Red Hat\n\t1000  Net\n8086  Intel\n# note\n\t1521  I350\n\t1234  X\n"),
		},
		"sys/bus/pci/devices/0000:01:00.0/iommu_group": {Mode: fs.ModeSymlink, Data: []byte("../../iommu_groups/7")},
	}
	for dir, attributes := range map[string]string{
		"pci/devices/0000:00:03.0": "class=0x020000 vendor=0x1af4 device=0x1234",
		"pci/devices/0000:01:00.0": "class=0x020000 vendor=0x8086 device=0x1521",
		"usb/devices/1-2.3": "idVendor=046d idProduct=c31c busnum=1 devnum=12 devpath=2.3 bDeviceClass=ef " +
			"speed=1.5",
		"usb/devices/1-2.3:1.0": "bInterfaceClass=03",
		"usb/devices/usb1": "idVendor=1d6b idProduct=0002 busnum=1 devnum=1 devpath=0 bDeviceClass=09 " +
			"product=Hub",
	} {
		for pair := range strings.FieldsSeq(attributes) {
			name, value, _ := strings.Cut(pair, "=")
			root["sys/bus/"+dir+"/"+name] = &fstest.MapFile{Data: []byte(value + "\n")}
		}
	}
	s := hardware.New(hardware.Deps{Root: root})
	pci := []api.PCIDevice{
		{
			ID: "0000:00:03.0", Class: "0x020000", Vendor: "0x1af4", Device: "0x1234", IOMMUGroup: -1,
			VendorName: "Red Hat",
		},
		{
			ID: "0000:01:00.0", Class: "0x020000", Vendor: "0x8086", Device: "0x1521", IOMMUGroup: 7,
			VendorName: "Intel", DeviceName: "I350",
		},
	}
	if diff := cmp.Diff(pci, testutil.Value(s.PCIDevices(t.Context()))(t)); diff != "" {
		t.Error(diff)
	}
	usb := []api.USBDevice{
		{
			Bus: 1, Number: 12, Port: 2, Level: 2, Path: "2.3", Class: 0xef, VendorID: "046d", ProductID: "c31c",
			Speed: "1.5",
		},
		{Bus: 1, Number: 1, Class: 9, VendorID: "1d6b", ProductID: "0002", Product: "Hub"},
	}
	if diff := cmp.Diff(usb, testutil.Value(s.USBDevices(t.Context()))(t)); diff != "" {
		t.Error(diff)
	}
	if got, err := hardware.New(hardware.Deps{Root: fstest.MapFS{}}).USBDevices(t.Context()); len(got) > 0 ||
		err != nil {
		t.Errorf("without a USB bus: %v, %v", got, err)
	}
}

func TestCPUModelsAndMachineTypesFromQEMUAreAccepted(t *testing.T) {
	ctx := t.Context()
	testutil.NeedQEMU(t)
	s := hardware.New(hardware.Deps{
		QEMU: func(context.Context) (string, qemu.Accel, error) { return "", qemu.Accel{Name: qemu.TCG}, nil },
		Nodes: func() []model.Node {
			return []model.Node{
				{Name: "n1", Accel: "kvm", CPUFeatures: "aes avx"},
				{Name: "n2", Accel: "kvm", CPUFeatures: "vaes"},
				{Name: "n3", Accel: "tcg", CPUFeatures: "aes"},
			}
		},
	})
	vendors := map[string]string{}
	for _, m := range testutil.Value(s.CPUModels(ctx))(t) {
		vendors[m.Name] = m.Vendor
		testutil.Must(t, qemu.CheckCPUModel(ctx, testutil.Value(pveconf.ParseCPU(m.Name))(t)))
	}
	for name, want := range map[string]string{
		"EPYC": "AuthenticAMD", "Haswell": "GenuineIntel", "qemu64-v1": "default", "x86-64-v3": "default",
		"host": "", "Available": "",
	} {
		if vendors[name] != want {
			t.Errorf("model %s has vendor %q, want %q", name, vendors[name], want)
		}
	}

	flags := testutil.Value(s.CPUFlags(ctx, "kvm"))(t)
	for _, f := range flags {
		testutil.Value(pveconf.ParseCPU("max,flags=+" + f.Name))(t)
	}
	aes := slices.IndexFunc(flags, func(f api.CPUFlag) bool { return f.Name == "aes" })
	if aes < 0 || !slices.Equal(flags[aes].SupportedOn, []string{"n1"}) {
		t.Errorf("aes is not supported on exactly n1: %v", flags)
	}

	machines := testutil.Value(s.MachineTypes(ctx))(t)
	for _, m := range machines {
		testutil.Value(pveconf.ParseMachine(m.ID))(t)
	}
	if newest := testutil.Value(qemu.ResolveMachine(ctx, "pc"))(t); len(machines) == 0 || machines[0].ID != newest {
		t.Errorf("the machine types do not begin with %s: %v", newest, machines)
	}
}
