package dir_test

import (
	"archive/tar"
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
)

func qemuImg(t *testing.T, args ...string) {
	t.Helper()
	if _, err := exec.LookPath("qemu-img"); err != nil {
		t.Skip("needs qemu-img")
	}
	if out, err := exec.CommandContext(t.Context(), "qemu-img", args...).CombinedOutput(); err != nil {
		t.Fatalf("qemu-img %q: %v %s", args, err, out)
	}
}

// appliance writes a disk of 4 MiB with data in its second half, and returns its directory and what it holds.
func appliance(t *testing.T) (at string, content []byte) {
	t.Helper()
	at, content = t.TempDir(), make([]byte, 4*units.MiB)
	for i := 2 << 20; i < len(content); i++ {
		content[i] = byte(i>>12) + byte(i*7)
	}
	write(t, filepath.Join(at, "disk.raw"), content)
	return at, content
}

func write(t *testing.T, file string, content []byte) {
	t.Helper()
	if err := os.WriteFile(file, content, 0o600); err != nil {
		t.Fatal(err)
	}
}

func archive(t *testing.T, file string, members ...string) {
	t.Helper()
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, m := range members {
		content, err := os.ReadFile(m)
		if err == nil {
			err = w.WriteHeader(&tar.Header{
				Name: filepath.Base(m), Mode: 0o644, Size: int64(len(content)), Typeflag: tar.TypeReg,
			})
		}
		if err == nil {
			_, err = w.Write(content)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	write(t, file, b.Bytes())
}

func importFrom(t *testing.T, file string) (content []byte, err error) {
	t.Helper()
	d := open(t, dir.Config{Name: "nas", Path: t.TempDir()})
	v, err := d.Import(t.Context(), storage.Allocation{VMID: 100, Format: storage.Raw}, file)
	if err != nil {
		if left, _ := d.List(t.Context()); len(left) > 0 {
			t.Errorf("a refused import left %v", left)
		}
		return nil, err
	}
	image, err := d.Attach(t.Context(), v.ID)
	if err != nil {
		t.Fatal(err)
	}
	content, err = os.ReadFile(image.Path)
	if err != nil {
		t.Fatal(err)
	}
	return content, nil
}

func TestImagesOfOtherProgramsAreImported(t *testing.T) {
	at, want := appliance(t)
	for file, options := range map[string][]string{
		"disk.qcow2":      {"-O", "qcow2", "-c"},
		"sparse.vmdk":     {"-O", "vmdk"},
		"appliance.vmdk":  {"-O", "vmdk", "-o", "subformat=streamOptimized"},
		"flat.vmdk":       {"-O", "vmdk", "-o", "subformat=monolithicFlat"},
		"split.vmdk":      {"-O", "vmdk", "-o", "subformat=twoGbMaxExtentSparse"},
		"split flat.vmdk": {"-O", "vmdk", "-o", "subformat=twoGbMaxExtentFlat"},
		"disk.vdi":        {"-O", "vdi"},
		"fixed.vdi":       {"-O", "vdi", "-o", "static=on"},
		"without-ending":  {"-O", "qcow2"},
	} {
		path := filepath.Join(at, file)
		qemuImg(t, append(append([]string{"convert", "-f", "raw"}, options...), filepath.Join(at, "disk.raw"), path)...)
		if got, err := importFrom(t, path); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s: %d bytes that differ from the disk: %v", file, len(got), err)
		}
	}
}

func TestADiskIsImportedFromWithinAnAppliance(t *testing.T) {
	at, want := appliance(t)
	disk, other, flat := filepath.Join(at, "disk1.vmdk"), filepath.Join(at, "disk2.vmdk"),
		filepath.Join(at, "flat.vmdk")
	qemuImg(t, "convert", "-f", "raw", "-O", "vmdk", "-o", "subformat=streamOptimized", filepath.Join(at, "disk.raw"),
		disk)
	qemuImg(t, "create", "-q", "-f", "vmdk", other, "1M")
	qemuImg(t, "create", "-q", "-f", "vmdk", "-o", "subformat=monolithicFlat", flat, "1M")
	one, two := filepath.Join(at, "one.ova"), filepath.Join(at, "two.ova")
	archive(t, one, filepath.Join(at, "disk.raw"), disk)
	archive(t, two, disk, other, flat)
	for _, file := range []string{one, one + "/disk1.vmdk", two + "/disk1.vmdk"} {
		if got, err := importFrom(t, file); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s: %d bytes that differ from the disk: %v", file, len(got), err)
		}
	}
	for file, wantText := range map[string]string{
		two:                 "contains several disks (disk1.vmdk, disk2.vmdk, flat.vmdk): import them one at a time",
		two + "/disk9.vmdk": "does not contain a file named disk9.vmdk",
		two + "/flat.vmdk":  "stores its data in other files in the archive",
	} {
		if _, err := importFrom(t, file); err == nil || !strings.Contains(err.Error(), wantText) {
			t.Errorf("%s: %v", file, err)
		}
	}
}

func TestTruncatedImageIsNotImported(t *testing.T) {
	at, _ := appliance(t)
	for _, c := range []struct{ file, format, options, cut string }{
		{"disk.qcow2", "qcow2", "compat=1.1", "disk.qcow2"},
		{"disk.vdi", "vdi", "static=off", "disk.vdi"},
		{"sparse.vmdk", "vmdk", "subformat=monolithicSparse", "sparse.vmdk"},
		{"appliance.vmdk", "vmdk", "subformat=streamOptimized", "appliance.vmdk"},
		{"flat.vmdk", "vmdk", "subformat=monolithicFlat", "flat-flat.vmdk"},
	} {
		path, cut := filepath.Join(at, c.file), filepath.Join(at, c.cut)
		qemuImg(t, "convert", "-f", "raw", "-O", c.format, "-o", c.options, filepath.Join(at, "disk.raw"), path)
		info, err := os.Stat(cut)
		if err != nil {
			t.Fatal(err)
		}
		for _, part := range []int64{info.Size() / 2, 100} {
			if err := os.Truncate(cut, part); err != nil {
				t.Fatal(err)
			}
			if _, err := importFrom(t, path); !errors.Is(err, model.ErrInvalid) {
				t.Errorf("%s with %d of %d bytes: %v", c.file, part, info.Size(), err)
			}
		}
	}
}

func TestImageWithExternalDataIsNotImported(t *testing.T) {
	at := t.TempDir()
	secret := filepath.Join(at, "secret")
	write(t, secret, make([]byte, units.MiB))
	write(t, filepath.Join(at, "neighbour.vmdk"), make([]byte, units.MiB))
	if err := os.Symlink(secret, filepath.Join(at, "link-flat.vmdk")); err != nil {
		t.Fatal(err)
	}
	describe := func(name, extents string) {
		write(t, filepath.Join(at, name),
			[]byte("# Disk DescriptorFile\nversion=1\nCID=1\nparentCID=ffffffff\ncreateType=\"monolithicFlat\"\n"+
				extents+"\nddb.adapterType = \"ide\"\n"))
	}
	describe("absolute.vmdk", `RW 2048 FLAT "`+secret+`" 0`)
	describe("odd.vmdk", "\tRW\t2048FLAT\""+secret+`"`)
	describe("above.vmdk", `RW 2048 FLAT "../secret" 0`)
	describe("network.vmdk", `RW 2048 FLAT "nbd://192.0.2.1/x" 0`)
	describe("second.vmdk", "RW 2048 FLAT \"second-flat.vmdk\" 0\nRW 2048 FLAT \""+secret+`" 0`)
	describe("web.vmdk", `RW 2048 FLAT "neighbour.vmdk" 0`)
	describe("link.vmdk", `RW 2048 FLAT "link-flat.vmdk" 0`)
	write(t, filepath.Join(at, "second-flat.vmdk"), make([]byte, units.MiB))
	qemuImg(t, "create", "-q", "-f", "qcow2", "-b", secret, "-F", "raw", filepath.Join(at, "backing.qcow2"))
	qemuImg(t, "create", "-q", "-f", "qcow2", "-o", "data_file="+filepath.Join(at, "other"),
		filepath.Join(at, "data.qcow2"), "1M")
	qemuImg(t, "create", "-q", "-f", "vmdk", filepath.Join(at, "parent.vmdk"), "1M")
	qemuImg(t, "create", "-q", "-f", "vmdk", "-b", filepath.Join(at, "parent.vmdk"), "-F", "vmdk",
		filepath.Join(at, "child.vmdk"))
	for file, other := range map[string]string{
		"absolute.vmdk": secret,
		"odd.vmdk":      secret,
		"above.vmdk":    "../secret",
		"network.vmdk":  "nbd://192.0.2.1/x",
		"second.vmdk":   secret,
		"web.vmdk":      "neighbour.vmdk",
		"link.vmdk":     "link-flat.vmdk",
		"backing.qcow2": secret,
		"data.qcow2":    "refers to another file (external data file)",
		"child.vmdk":    filepath.Join(at, "parent.vmdk"),
	} {
		if _, err := importFrom(t, filepath.Join(at, file)); err == nil || !strings.Contains(err.Error(), other) {
			t.Errorf("%s: %v", file, err)
		}
	}
}

// Rejecting an extent after qemu-img has opened it as root is too late: opening a device can have side effects. These
// files do not exist, so qemu-img would report any attempt to open them.
func TestExternalVMDKExtentIsRejectedWithoutBeingOpened(t *testing.T) {
	at := t.TempDir()
	describe := func(extent string) string {
		return "# Disk DescriptorFile\nversion=1\nCID=1\nparentCID=ffffffff\ncreateType=\"monolithicFlat\"\n" + extent +
			"\nddb.adapterType = \"ide\"\n"
	}
	for name, space := range map[string]string{
		"line": "\n", "return": "\r\n", "feed": "\f", "tab": "\v", "lines": " \n\n\t",
	} {
		for _, extent := range []string{
			"RW 2048 FLAT" + space + `"/dev/none" 0`,
			"RW" + space + "2048" + space + "FLAT" + space + `"/dev/none"` + space + "0",
		} {
			file := filepath.Join(at, name+".vmdk")
			write(t, file, []byte(describe(extent)))
			if _, err := importFrom(t, file); err == nil ||
				!strings.Contains(err.Error(), "refers to another file (/dev/none)") {
				t.Errorf("%q: %v", extent, err)
			}
		}
	}
	write(t, filepath.Join(at, "outer.vmdk"), []byte(describe(`RW 2048 SPARSE "outer-s001.vmdk"`)))
	inner := make([]byte, 4096) // a sparse file of capacity 0 with a descriptor in its second sector
	copy(inner, "KDMV\x01")
	inner[28], inner[36] = 1, 4
	copy(inner[512:], describe(`RW 2048 FLAT "/dev/none" 0`))
	write(t, filepath.Join(at, "outer-s001.vmdk"), inner)
	if _, err := importFrom(t, filepath.Join(at, "outer.vmdk")); err == nil ||
		!strings.Contains(err.Error(), "outer-s001.vmdk is only a descriptor and contains no data") {
		t.Error(err)
	}
}

func TestNonImageFileIsNotImported(t *testing.T) {
	at := t.TempDir()
	for file, c := range map[string]struct{ begins, says string }{
		"disk.img.gz":   {"\x1f\x8b\x08\x00", "is compressed: decompress it with gunzip first"},
		"disk.img":      {"<!DOCTYPE html>", "is a web page"},
		"appliance.ovf": {"<?xml version='1.0'?>", "import the accompanying disk image"},
		"disk.vhdx":     {"vhdxfile", "is corrupt or incomplete"},
		"disk.qcow2":    {"\x00\x00", "does not have a qcow2 header"},
		"disk.vmdk":     {"", "does not have a vmdk header"},
		"disk.ova":      {"not an archive", "is not an OVA"},
		"SHA256SUMS":    {strings.Repeat("9f86d081  disk.img\n", 30), "is a text file, not a disk image"},
	} {
		write(t, filepath.Join(at, file), append([]byte(c.begins), make([]byte, 4096)...))
		if _, err := importFrom(t, filepath.Join(at, file)); !errors.Is(err, model.ErrInvalid) ||
			!strings.Contains(err.Error(), c.says) {
			t.Errorf("%s: %v", file, err)
		}
	}
}
