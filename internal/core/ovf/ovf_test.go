package ovf_test

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/ovf"
)

func descriptor(t testing.TB, name string) string {
	t.Helper()
	text, err := os.ReadFile("testdata/" + name + ".ovf")
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func parse(t *testing.T, text string) *ovf.Machine {
	t.Helper()
	m, err := ovf.Parse([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func warningsOf(m *ovf.Machine) (lines []string) {
	for _, w := range m.Warnings {
		lines = append(lines, w.Type+"|"+w.Key+"|"+w.Value)
	}
	return lines
}

func TestParseDescriptorsExportedByOtherProducts(t *testing.T) {
	for name, want := range map[string]struct {
		settings map[string]string
		disks    []ovf.Disk
		nics     []ovf.NIC
		warnings []string
	}{
		"vmware": {
			map[string]string{
				"name": "File-Server-2022", "description": "Shares for R&D.\nAsk Ann.", "ostype": "win11",
				"bios":  "ovmf",
				"cores": "4", "memory": "8192", "boot": "order=sata0;sata1", "sata2": "none,media=cdrom",
			},
			[]ovf.Disk{
				{Key: "sata0", File: "File Server-disk1.vmdk", Size: 90 << 30},
				{Key: "sata1", File: "File Server-disk2.vmdk", Size: 500 << 20},
			},
			[]ovf.NIC{{Model: "e1000e", Network: "VM Network"}, {Model: "vmxnet3", Network: "Backup"}},
			[]string{
				"efi-state-lost|bios|ovmf", "controller-replaced|sata0|LSI Logic SAS", "nvme-unsupported|sata1|",
				"cdrom-image-ignored|sata2|setup.iso", "new-mac-address||net0", "devices-ignored||USB controller, TPM",
				"settings-ignored||Secure Boot, cpuHotAddEnabled, disconnected link of net1, CoresPerSocket, " +
					"memory reservation",
			},
		},
		"virtualbox": {
			map[string]string{
				"name": "build-box-1.2", "ostype": "l26", "bios": "ovmf", "cores": "2", "memory": "1536",
				"boot": "order=sata0;scsi1", "scsihw": "virtio-scsi-single", "ide2": "none,media=cdrom",
			},
			[]ovf.Disk{
				{Key: "sata0", File: "build box-disk001.vmdk", Size: 20 << 30},
				{Key: "scsi1", File: "build box-disk002.vmdk", Size: 1 << 30},
			},
			[]ovf.NIC{{Model: "virtio", Network: "NAT"}, {Model: "pcnet", Network: "HostOnly"}},
			[]string{"efi-state-lost|bios|ovmf", "new-mac-address||net0, net1", "devices-ignored||sound card"},
		},
		"cloudimage": {
			map[string]string{
				"name": "server-24.04-cloudimg", "ostype": "l26", "cores": "4", "memory": "4096", "boot": "order=scsi0",
				"scsihw": "pvscsi", "ide2": "none,media=cdrom", "serial0": "socket",
			},
			[]ovf.Disk{
				{Key: "scsi0", File: "server-24.04-cloudimg.vmdk", Size: 10 << 30}, {Key: "scsi1", Size: 50 << 30},
			},
			[]ovf.NIC{{Model: "vmxnet3", Network: "VM Network"}},
			[]string{
				"default-configuration||Large", "serial-port-socket-only|serial0|",
				"properties-ignored||hostname, user-data, data-size", "license-not-shown||",
				"devices-ignored||VMware VMCI, floppy drive",
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := parse(t, descriptor(t, name))
			diff := cmp.Diff(want.settings, m.Settings) + cmp.Diff(want.disks, m.Disks) + cmp.Diff(want.nics, m.NICs) +
				cmp.Diff(want.warnings, warningsOf(m))
			if diff != "" {
				t.Error(diff)
			}
		})
	}
}

// machine is a descriptor with the disk "d". osAttrs are the attributes of its OperatingSystemSection.
func machine(osAttrs string, items ...string) string {
	return `<Envelope><References><File id="f" href="disk.vmdk"/></References>
		<DiskSection><Disk diskId="d" fileRef="f" capacity="1024"/></DiskSection>
		<VirtualSystem id="vm"><OperatingSystemSection ` + osAttrs + `/><VirtualHardwareSection>` +
		strings.Join(items, "") + `</VirtualHardwareSection></VirtualSystem></Envelope>`
}

// item is a device. Its other fields are pairs of a name and a value.
func item(resourceType int, fields ...any) string {
	text := fmt.Sprintf("<Item><ResourceType>%d</ResourceType>", resourceType)
	for i := 0; i < len(fields); i += 2 {
		text += fmt.Sprintf("<%v>%v</%[1]v>", fields[i], fields[i+1])
	}
	return text + "</Item>"
}

func controller(id string, resourceType int, model string, address int) string {
	return item(resourceType, "InstanceID", id, "ResourceSubType", model, "Address", address)
}

func disk(parent string, unit int) string {
	return item(17, "HostResource", "ovf:/disk/d", "Parent", parent, "AddressOnParent", unit, "InstanceID",
		parent+fmt.Sprint(unit))
}

func TestMemoryIsConvertedToMiB(t *testing.T) {
	for _, c := range [][3]string{
		{"2048", "byte * 2^20", "2048"},
		{"2", "byte * 2 ^ 30", "2048"},
		{"2097152", "byte*2^10", "2048"},
		{"2147483648", "byte", "2048"},
		{"2048", "byte*1024*1024", "2048"},
		{"2048", "MegaBytes", "2048"},
		{"2", "GigaBytes", "2048"},
		{"2097152", "KiloBytes", "2048"},
		{"2", "GB", "2048"},
		{"2048", "", "2048"},
		{"1", "byte * 10^9", "954"},
		{"2048", "byte", ""},
		{"-1", "MegaBytes", ""},
		{"many", "MegaBytes", ""},
		{"2048", "hertz * 10^6", ""},
		{"16", "byte * 2^60", ""},
	} {
		m := parse(t, machine("", disk("", 0), item(4, "VirtualQuantity", c[0], "AllocationUnits", c[1])))
		if got := m.Settings["memory"]; got != c[2] || (len(m.Warnings) > 0) != (got == "") {
			t.Errorf("%s %s: got %q with warnings %q, want %q", c[0], c[1], got, warningsOf(m), c[2])
		}
	}
}

func TestTheVendorsOSNameComesBeforeTheStandardID(t *testing.T) {
	for attrs, want := range map[string]string{
		`id="107"`: "l26", `id="105"`: "win7", `id="1"`: "other", ``: "other",
		`id="78" osType="freebsd64Guest"`:         "other",
		`id="112" osType="windows9Server64Guest"`: "win10", `id="1" osType="windows11_64Guest"`: "win11",
		`id="102" osType="Windows2019_64"`: "win10", `osType="windows2019srv_64Guest"`: "win10",
		`osType="winNetStandardGuest"`: "w2k3", `osType="other24xLinuxGuest"`: "l24",
		`osType="rockylinux_64Guest"`: "l26",
		`id="96" osType="otherGuest"`: "l26",
	} {
		if got := parse(t, machine(attrs)).Settings["ostype"]; got != want {
			t.Errorf("%s: got %s, want %s", attrs, got, want)
		}
	}
}

func TestEveryDiskGetsItsOwnSlot(t *testing.T) {
	const linux, windows, xp, uefi = `id="101"`, `id="120"`, `id="67"`, `<Config key="firmware" value="efi"/>`
	lsi, paravirtual := controller("a", 6, "buslogic, lsilogic", 0), controller("a", 6, "VirtualSCSI", 0)
	var seven string
	for unit := range 7 {
		seven += disk("a", unit)
	}
	for _, c := range []struct {
		name, os, items, want string
		replaced              int
	}{
		{
			"second IDE channel", linux,
			controller("a", 5, "", 0) + controller("b", 5, "", 1) + disk("a", 1) + disk("b", 1), "ide1 ide3 ", 0,
		},
		{
			"two SCSI controllers", linux,
			paravirtual + controller("b", 6, "VirtualSCSI", 1) + disk("b", 0) + disk("a", 0) + disk("a", 2),
			"scsi3 scsi0 scsi2 pvscsi", 0,
		},
		{"LSI Logic with Linux", linux, lsi + disk("a", 0), "scsi0 virtio-scsi-single", 1},
		{"LSI Logic with Windows", windows, lsi + disk("a", 0), "sata0 ", 1},
		{"LSI Logic with Windows XP", xp, lsi + disk("a", 0), "ide0 ", 1},
		{"PVSCSI with UEFI", linux, paravirtual + disk("a", 0) + uefi, "scsi0 virtio-scsi-single", 1},
		{"no controller", linux, disk("", 0) + disk("", 0), "scsi0 scsi1 virtio-scsi-single", 0},
		{"high SATA port", linux, controller("a", 20, "AHCI", 0) + disk("a", 0) + disk("a", 29), "sata0 sata1 ", 0},
		{
			"full SATA bus", linux, controller("a", 20, "AHCI", 0) + seven,
			"sata0 sata1 sata2 sata3 sata4 sata5 scsi0 virtio-scsi-single", 1,
		},
	} {
		m, got := parse(t, machine(c.os, c.items)), ""
		for _, d := range m.Disks {
			got += d.Key + " "
		}
		replaced := strings.Count(strings.Join(warningsOf(m), " "), ovf.WarnControllerReplaced)
		if got += m.Settings["scsihw"]; got != c.want || replaced != c.replaced {
			t.Errorf("%s: got %q with warnings %q, want %q", c.name, got, warningsOf(m), c.want)
		}
	}
}

func TestVMwaresBootOrderIsKept(t *testing.T) {
	text := strings.Replace(machine("", controller("a", 20, "AHCI", 0), disk("a", 0), disk("a", 1)), "</VirtualSystem>",
		`<BootOrderSection instanceId="n" type="net"/><BootOrderSection instanceId="a1" type="disk"/></VirtualSystem>`,
		1)
	m := parse(t, text)
	want := []string{"order=sata1;sata0", "settings-ignored||booting from net"}
	if diff := cmp.Diff(want, append([]string{m.Settings["boot"]}, warningsOf(m)...)); diff != "" {
		t.Error(diff)
	}
}

func TestAnUnknownNICBecomesAnE1000(t *testing.T) {
	m := parse(t, machine("", disk("", 0), item(10, "ResourceSubType", "VmxNet2"), item(10),
		item(10, "ResourceSubType", "x, VMXNET3")))
	diff := cmp.Diff([]ovf.NIC{{Model: "e1000"}, {Model: "e1000"}, {Model: "vmxnet3"}}, m.NICs) +
		cmp.Diff([]string{"nic-model-replaced|net0|VmxNet2"}, warningsOf(m))
	if diff != "" {
		t.Error(diff)
	}
}

func TestVersion09AndLatin1AreRead(t *testing.T) {
	m := parse(t, `<?xml version="1.0" encoding="ISO-8859-1"?><Envelope>
		<References><File id="f" href="caf`+"\xe9"+`.vmdk.gz" compression="gzip"/></References>
		<Section type="ovf:DiskSection_Type"><Disk diskId="d" fileRef="f" capacity="512"/></Section>
		<Content type="ovf:VirtualSystem_Type" id="old"><Section type="ovf:VirtualHardwareSection_Type">`+
		item(5, "InstanceId", "a", "BusNumber", 1)+disk("a", 0)+`</Section></Content></Envelope>`)
	if diff := cmp.Diff([]ovf.Disk{{Key: "ide2", File: "café.vmdk", Compressed: true, Size: 512}},
		m.Disks); diff != "" {
		t.Error(diff)
	}
}

func TestADiskMustBeBesideTheDescriptor(t *testing.T) {
	for _, href := range []string{
		"../disk.vmdk", "/srv/disk.vmdk", "sub/disk.vmdk", `sub\disk.vmdk`, "..%2Fdisk.vmdk", "file:disk.vmdk",
		"https://example.invalid/disk.vmdk", "..", ".hidden.vmdk", "", "a%00.vmdk", "a&#10;.vmdk",
		strings.Repeat("a", 256),
	} {
		_, err := ovf.Parse([]byte(strings.Replace(machine("", disk("", 0)), "disk.vmdk", href, 1)))
		if err == nil || !strings.Contains(err.Error(), "not the name of a file beside it") {
			t.Errorf("%q: %v", href, err)
		}
	}
}

func TestUnsupportedDescriptorIsRefused(t *testing.T) {
	good := machine("", disk("", 0))
	with := func(old, changed string) string { return strings.Replace(good, old, changed, 1) }
	for _, c := range [][2]string{
		{"", "has no Envelope"},
		{"<html/>", "has no Envelope"},
		{good[:100], "not valid XML"},
		{`<!DOCTYPE x [<!ENTITY a "b">]>` + good, "DOCTYPE"},
		{good + strings.Repeat(" ", ovf.MaxSize), "larger than 4 MiB"},
		{strings.Repeat("<a>", 100), "nested too deeply"},
		{machine("", strings.Repeat("<a/>", 60_000)), "too many elements"},
		{machine("", strings.Repeat(item(10), 600)), "has 600 devices"},
		{machine("", strings.Repeat(disk("", 0), 40)), "more disks than a guest has slots for"},
		{"<Envelope/>", "no virtual machine"},
		{
			"<Envelope><VirtualSystemCollection><VirtualSystem/><VirtualSystem/></VirtualSystemCollection></Envelope>",
			"2 virtual machines",
		},
		{machine(`osType="Ubuntu_arm64"`), "ARM processors"},
		{with(`diskId="d"`, `diskId="e"`), `uses disk "d", but does not define it`},
		{with(`fileRef="f"`, `fileRef="g"`), `uses file "g", but does not define it`},
		{with(`fileRef="f"`, `fileRef="f" parentRef="base"`), "only the changes to another disk"},
		{with(`id="f"`, `id="f" chunkSize="1000"`), "split into chunks"},
		{with(`fileRef="f" capacity="1024"`, `capacity="${unknown}"`), "neither an image nor a valid capacity"},
	} {
		if _, err := ovf.Parse([]byte(c[0])); err == nil || !strings.Contains(err.Error(), c[1]) {
			t.Errorf("got %v, want %q", err, c[1])
		}
	}
}

func TestASecondEncodingDeclarationIsRefused(t *testing.T) {
	const declaration = `<?xml version="1.0" encoding="iso-8859-1"?>`
	_, err := ovf.Parse([]byte(declaration + declaration + "<Envelope><!--\xe9--></Envelope>"))
	if err == nil || !strings.Contains(err.Error(), "not valid XML") {
		t.Errorf("got %v", err)
	}
}
