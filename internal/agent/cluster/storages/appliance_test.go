package storages_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// importDir is the import directory of the storage nas.
type importDir struct {
	*agenttest.Node
	t    *testing.T
	path string
}

func newImportDir(t *testing.T) importDir {
	t.Helper()
	agenttest.RequireQEMUImg(t)
	n := agenttest.NewNode(t)
	d := importDir{n, t, filepath.Join(n.StorageFor("nas", "images,import"), "import")}
	testutil.Must(t, os.MkdirAll(d.path, 0o755))
	return d
}

func (d importDir) run(argv ...string) {
	d.t.Helper()
	cmd := exec.CommandContext(d.t.Context(), argv[0], argv[1:]...)
	cmd.Dir = d.path
	if out, err := cmd.CombinedOutput(); err != nil {
		d.t.Fatalf("%q: %v: %s", argv, err, out)
	}
}

func (d importDir) write(name string, content []byte) {
	d.t.Helper()
	testutil.Must(d.t, os.WriteFile(filepath.Join(d.path, name), content, 0o600))
}

// image creates a disk image of 1 MiB that is filled with one byte.
func (d importDir) image(name string, fill byte, options ...string) {
	d.t.Helper()
	d.write("content", bytes.Repeat([]byte{fill}, 1<<20))
	d.run(append(append([]string{"qemu-img", "convert", "-f", "raw"}, options...), "content", name)...)
}

func (d importDir) metadata(name string) (api.ImportMetadata, error) {
	return d.Member.Backend.Appliances.ImportMetadata(d.t.Context(), "nas:import/"+name)
}

// descriptorOf describes a machine with a SATA disk of 1 MiB for each file.
func descriptorOf(files ...string) []byte {
	var references, disks, items string
	for i, file := range files {
		compression := map[bool]string{true: ` compression="gzip"`}[strings.HasSuffix(file, ".gz")]
		references += fmt.Sprintf(`<File id="f%d" href="%s"%s/>`, i, file, compression)
		disks += fmt.Sprintf(`<Disk diskId="d%d" fileRef="f%[1]d" capacity="1048576"/>`, i)
		items += fmt.Sprintf(`<Item><ResourceType>17</ResourceType><HostResource>/disk/d%d</HostResource></Item>`, i)
	}
	return fmt.Appendf(nil, `<Envelope><References>%s</References><DiskSection>%s</DiskSection><VirtualSystem id="app">
		<VirtualHardwareSection>%s</VirtualHardwareSection></VirtualSystem></Envelope>`, references, disks, items)
}

func TestEveryDiskOfAnApplianceIsImported(t *testing.T) {
	d := newImportDir(t)
	files := []string{"my disk.vmdk", "data.qcow2", "log, 5%.raw"}
	d.image(files[0], 1, "-O", "vmdk", "-o", "subformat=streamOptimized")
	d.image(files[1], 2, "-O", "qcow2")
	d.image(files[2], 3, "-O", "raw")
	descriptor := descriptorOf(files...)
	d.write("app.ovf", descriptor)
	d.run("tar", "cf", "my app.ova", "./app.ovf", "./"+files[0], files[1], files[2])
	d.run("mv", files[0], "my_disk.vmdk") // as an upload names it
	uploaded := storage.File{Content: storage.Import, Name: "uploaded.ovf"}
	testutil.Must(t,
		d.Run(d.Member.Backend.Files.Upload(t.Context(), "nas", uploaded, api.Checksum{}, bytes.NewReader(descriptor))))

	for id, c := range map[model.VMID]struct{ name, prefix, first string }{
		100: {"my app.ova", "nas:import/my%20app.ova/", "my%20disk.vmdk"},
		101: {"uploaded.ovf", "nas:import/", "my_disk.vmdk"},
	} {
		meta := testutil.Value(d.metadata(c.name))(t)
		want := map[string]api.ImportDisk{
			"sata0": {VolID: c.prefix + c.first, Size: 1 << 20},
			"sata1": {VolID: c.prefix + "data.qcow2", Size: 1 << 20},
			"sata2": {VolID: c.prefix + "log%2C%205%25.raw", Size: 1 << 20},
		}
		if diff := cmp.Diff(want, meta.Disks) + cmp.Diff("import/"+c.name, meta.Source); diff != "" {
			t.Fatal(diff)
		}
		var params []string
		for key, value := range meta.CreateArgs {
			params = append(params, key, fmt.Sprint(value))
		}
		for key, disk := range meta.Disks {
			params = append(params, key, "nas:0,format=raw,import-from="+disk.VolID)
		}
		testutil.Must(t, d.Create(id, params...))
		for i := range files {
			volid, _, _ := strings.Cut(d.GuestConfig(id)[fmt.Sprint("sata", i)], ",")
			path := testutil.Value(d.Member.Backend.Storages.VolumePath(t.Context(), volid))(t)
			if got := testutil.Value(os.ReadFile(path))(t); !bytes.Equal(got,
				bytes.Repeat([]byte{byte(i + 1)}, 1<<20)) {
				t.Errorf("%s: %s does not have the content of %s", c.name, volid, files[i])
			}
		}
	}
	for id, name := range map[model.VMID]string{103: "my app.ova", 104: "app.ovf"} { // by their paths
		testutil.Must(t,
			d.Create(id, "sata0", "nas:0,import-from="+storage.ApplianceDisk(filepath.Join(d.path, name), files[2])))
	}
	err := d.Create(102, "sata0", "nas:0,import-from=nas:import/app.ovf")
	if err == nil || !strings.Contains(err.Error(), "sauh vm import") {
		t.Errorf("a descriptor as a disk: %v", err)
	}
}

func TestAnApplianceWhoseDisksCannotBeImportedIsRefused(t *testing.T) {
	d := newImportDir(t)
	d.image("../outside.raw", 1, "-O", "raw")
	d.image("other.vmdk", 1, "-O", "vmdk")
	d.image("disk.img", 1, "-O", "raw")
	d.run("ln", "-s", "../outside.raw", "link.raw")
	d.run("qemu-img", "create", "-f", "qcow2", "-F", "raw", "-b", "../outside.raw", "overlay.qcow2")
	d.run("qemu-img", "create", "-f", "vmdk", "-F", "vmdk", "-b", "other.vmdk", "delta.vmdk")
	d.write("extent.vmdk",
		[]byte("# Disk DescriptorFile\ncreateType=\"monolithicFlat\"\nRW 2048 FLAT \"../outside.raw\" 0\n"))
	d.write("packed.vmdk.gz", []byte("\x1f\x8b\x08"))
	for file, want := range map[string][2]string{ // as an OVF and as an OVA
		"../outside.raw": {"not the name of a file beside it", "not the name of a file beside it"},
		"link.raw":       {"not a regular disk image file", "does not contain a file named link.raw"},
		"overlay.qcow2":  {"refers to another file", "refers to another file"},
		"delta.vmdk":     {"refers to another file", "refers to another file"},
		"extent.vmdk":    {"refers to another file", "stores its data in other files"},
		"packed.vmdk.gz": {"decompress the disks with gunzip", "decompress the disks with gunzip"},
		"missing.vmdk":   {"needs the disk image missing.vmdk", "does not contain a file named missing.vmdk"},
		"disk.img":       {"end its name in .vmdk", ""},
	} {
		d.write("app.ovf", descriptorOf(file))
		d.run("tar", "cf", "app.ova", "--ignore-failed-read", "app.ovf", file)
		for i, name := range []string{"app.ovf", "app.ova"} {
			if _, err := d.metadata(name); (err == nil) != (want[i] == "") ||
				!strings.Contains(fmt.Sprint(err), want[i]) {
				t.Errorf("%s with %s: got %v, want %q", name, file, err, want[i])
			}
		}
	}
}

func TestOnlyAppliancesHaveImportMetadata(t *testing.T) {
	d := newImportDir(t)
	d.image("disk.vmdk", 1, "-O", "vmdk")
	d.run("tar", "cf", "bare.ova", "disk.vmdk")
	d.write("text.ova", []byte("not an archive"))
	d.write("huge.ovf", nil)
	testutil.Must(t, os.Truncate(filepath.Join(d.path, "huge.ovf"), 1<<32))
	for name, want := range map[string]string{
		"disk.vmdk": "is not an appliance", "bare.ova": "has no OVF descriptor", "text.ova": "not an OVA",
		"huge.ovf": "larger than 4 MiB", "../app.ovf": "not a valid volume ID",
	} {
		if _, err := d.metadata(name); !errors.Is(err, model.ErrInvalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", name, err, want)
		}
	}
	if _, err := d.metadata("missing.ova"); !errors.Is(err, model.ErrNotFound) {
		t.Errorf("a missing file: %v", err)
	}
}

func TestCompressedDisksAreFoundAfterGunzip(t *testing.T) {
	d := newImportDir(t)
	d.write("app.ovf", descriptorOf("disk.vmdk.gz"))
	d.run("qemu-img", "create", "-f", "vmdk", "disk.vmdk", "3M")
	got := testutil.Value(d.metadata("app.ovf"))(t).Disks
	if diff := cmp.Diff(map[string]api.ImportDisk{"sata0": {VolID: "nas:import/disk.vmdk", Size: 3 << 20}},
		got); diff != "" {
		t.Error(diff)
	}
}
