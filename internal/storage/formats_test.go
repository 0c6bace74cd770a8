package storage_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// writeConverted writes a disk of 1 MiB in a format, and returns the image and the disk's content.
func writeConverted(t *testing.T, name, format, options string) (file string, content []byte) {
	t.Helper()
	if _, err := exec.LookPath("qemu-img"); err != nil {
		t.Skip("needs qemu-img")
	}
	at, content := t.TempDir(), bytes.Repeat([]byte("0123456789abcde\x00"), 1<<16)
	raw, file := filepath.Join(at, "source"), filepath.Join(at, name)
	testutil.Must(t, os.WriteFile(raw, content, 0o600))
	testutil.Must(t, storage.QemuImg(t.Context(), nil, "convert", "-f", "raw", "-O", format, "-o", options, raw, file))
	return file, content
}

// wantContent reads an image as an import does. Zeroes may follow the content.
func wantContent(t *testing.T, file string, want []byte) {
	t.Helper()
	src, err := storage.Inspect(t.Context(), file)
	testutil.Must(t, err)
	out := filepath.Join(t.TempDir(), "out")
	testutil.Must(t, storage.Convert(t.Context(), nil, src, out, []string{filepath.Dir(out)}, "-O", "raw"))
	got, err := os.ReadFile(out)
	testutil.Must(t, err)
	rest, same := bytes.CutPrefix(got, want)
	if !same || len(bytes.Trim(rest, "\x00")) > 0 || src.Size != int64(len(got)) {
		t.Errorf("%s: size %d, and %d bytes that differ from the disk", file, src.Size, len(got))
	}
}

func wantRefusal(t *testing.T, file, wantText string) {
	t.Helper()
	if _, err := storage.Inspect(t.Context(), file); !errors.Is(err, model.ErrInvalid) ||
		!strings.Contains(err.Error(), wantText) {
		t.Errorf("%s: %v, want %q", file, err, wantText)
	}
}

func TestImagesAreImportedWholeAndRefusedWhenTruncated(t *testing.T) {
	for _, c := range [][3]string{
		{"Windows Server (2019).vhd", "vpc", "subformat=dynamic"},
		{"azure.VHD", "vpc", "subformat=fixed,force_size=on"},
		{"dynamic.vhdx", "vhdx", "subformat=dynamic,block_size=1M"},
		{"fixed.VHDX", "vhdx", "subformat=fixed,block_size=1M"},
		{"misnamed.vhd", "vhdx", "block_size=1M"},
		{"stream.vmdk", "vmdk", "subformat=streamOptimized"},
		{"Übung [1].vmdk", "vmdk", "subformat=monolithicSparse"},
		{"static.vdi", "vdi", "static=on"},
		{"cloud.img", "qcow2", "compat=0.10"},
	} {
		t.Run(c[0], func(t *testing.T) {
			file, want := writeConverted(t, c[0], c[1], c[2])
			wantContent(t, file, want)
			info, err := os.Stat(file)
			testutil.Must(t, err)
			testutil.Must(t, os.Truncate(file, info.Size()/3))
			wantRefusal(t, file, "corrupt")
		})
	}
}

func TestVMDKImagesWithExtentsAreImported(t *testing.T) {
	for _, variant := range []string{"monolithicFlat", "twoGbMaxExtentSparse", "twoGbMaxExtentFlat"} {
		file, want := writeConverted(t, "My Server.vmdk", "vmdk", "subformat="+variant)
		wantContent(t, file, want)
		if variant == "monolithicFlat" {
			wantContent(t, strings.TrimSuffix(file, ".vmdk")+"-flat.vmdk", want)
		}
	}
}

// editFooter changes the VHD footer at an offset, and corrects its checksum.
func editFooter(t *testing.T, file string, at func(size int) int, edit func(footer []byte)) {
	t.Helper()
	image, err := os.ReadFile(file)
	testutil.Must(t, err)
	footer := image[at(len(image)):][:512]
	edit(footer)
	clear(footer[64:68])
	var sum uint32
	for _, b := range footer {
		sum += uint32(b)
	}
	binary.BigEndian.PutUint32(footer[64:], ^sum)
	testutil.Must(t, os.WriteFile(file, image, 0o600))
}

func TestAVHDImageKeepsTheDataBeyondItsGeometry(t *testing.T) {
	file, want := writeConverted(t, "disk.vhd", "vpc", "subformat=fixed,force_size=on")
	editFooter(t, file, func(size int) int { return size - 512 }, func(footer []byte) {
		copy(footer[28:], "vpc ")
		copy(footer[56:], []byte{0, 30, 4, 17}) // 2040 of 2048 sectors
	})
	wantContent(t, file, want)
}

func TestADifferencingVHDImageIsRefused(t *testing.T) {
	file, _ := writeConverted(t, "disk.vhd", "vpc", "subformat=dynamic")
	editFooter(t, file, func(int) int { return 0 }, func(footer []byte) { footer[63] = 4 })
	wantRefusal(t, file, "is a differencing disk")
}

func TestARawImageThatEndsWithinASectorIsPadded(t *testing.T) {
	file, want := writeConverted(t, "router.img", "raw", "preallocation=off")
	want = want[:1<<19+13]
	testutil.Must(t, os.Truncate(file, int64(len(want))))
	wantContent(t, file, want)

	archive := filepath.Join(t.TempDir(), "Router.OVA")
	testutil.Must(t, storage.Run(t.Context(), nil, nil, "tar", "-C", filepath.Dir(file), "-cf", archive, "router.img"))
	wantContent(t, archive+"/router.img", want)

	testutil.Must(t, os.Truncate(file, 0))
	wantRefusal(t, file, "is empty")
}

func TestUploadsGetTheNamesThatProxmoxVEGivesThem(t *testing.T) {
	for name, want := range map[string]string{
		"Setup Disc (1).ISO": "Setup_Disc__1_.ISO", `C:\fakepath\a,b.iso`: "a_b.iso", "a+b.iso": "a+b.iso",
		"../a.iso": "../a.iso",
	} {
		if got := storage.UploadName(name); got != want {
			t.Errorf("%s: %s, want %s", name, got, want)
		}
	}
}
