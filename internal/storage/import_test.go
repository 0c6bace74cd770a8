package storage_test

import (
	"bytes"
	"cmp"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

func TestInspectAcceptsVMDKAndVDIImages(t *testing.T) {
	if _, err := exec.LookPath("qemu-img"); err != nil {
		t.Skip("needs qemu-img")
	}
	at, want := t.TempDir(), bytes.Repeat([]byte("0123456789abcdef"), 1<<16)
	disk := filepath.Join(at, "disk.raw")
	if err := os.WriteFile(disk, want, 0o600); err != nil {
		t.Fatal(err)
	}
	for format, options := range map[string]string{"vmdk": "subformat=streamOptimized", "vdi": "static=off"} {
		file, out := filepath.Join(at, "appliance."+format), filepath.Join(at, format+".out")
		if err := storage.QemuImg(t.Context(), nil, "convert", "-f", "raw", "-O", format, "-o", options, disk,
			file); err != nil {
			t.Fatal(err)
		}
		src, err := storage.Inspect(t.Context(), file)
		if err != nil || src.Size != int64(len(want)) {
			t.Errorf("%s: %+v, %v", format, src, err)
			continue
		}
		if _, err := storage.DataSize(t.Context(), src); err != nil {
			t.Errorf("%s: %v", format, err)
		}
		if err := storage.QemuImg(t.Context(), nil,
			append(append([]string{"convert", "-O", "raw"}, src.ReadArgs()...), out)...); err != nil {
			t.Errorf("%s: %v", format, err)
		}
		if got, err := os.ReadFile(out); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s: %d bytes that differ from the disk: %v", format, len(got), err)
		}
	}
}

func TestInspectRejectsVMDKWithExternalExtent(t *testing.T) {
	file := filepath.Join(t.TempDir(), "web.vmdk")
	text := "# Disk DescriptorFile\nversion=1\nCID=fffffffe\nparentCID=ffffffff\ncreateType=\"monolithicFlat\"\n" +
		"RW 8 FLAT \"/etc/passwd\" 0\n"
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := storage.Inspect(t.Context(), file); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("an image whose data is in /etc/passwd: %v", err)
	}
}

// A guest that has escaped into its QEMU process can rewrite the image's header after the inspection.
func TestConvertCannotReadUnexpectedBackingFile(t *testing.T) {
	works := exec.CommandContext(t.Context(), "true")
	if err := cmp.Or(sys.StartWithLandlock(works), works.Wait()); errors.Is(err, errors.ErrUnsupported) {
		t.Skip(err)
	} else if err != nil {
		t.Fatal(err)
	}
	at := t.TempDir()
	secret, base, out := filepath.Join(at, "secret"), filepath.Join(at, "base"), filepath.Join(at, "out")
	src := storage.Source{File: filepath.Join(at, "image"), Format: storage.QCOW2, Size: 1 << 16}
	src.Files = []string{src.File, base}
	for _, file := range []string{secret, base, out} {
		if err := os.WriteFile(file, make([]byte, src.Size), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	copies := func(backing string) error {
		if err := storage.QemuImg(t.Context(), nil, "create", "-f", "qcow2", "-F", "raw", "-b", backing,
			src.File); err != nil {
			t.Fatal(err)
		}
		return storage.Convert(t.Context(), nil, src, out, []string{out}, "-O", "raw")
	}
	if err := copies(base); err != nil {
		t.Error(err)
	}
	if err := copies(secret); err == nil || !strings.Contains(err.Error(), "Permission denied") {
		t.Errorf("with another base: %v", err)
	}
}

func TestFailedToStartDistinguishesStartFailures(t *testing.T) {
	for script, want := range map[string]bool{"exit 0": false, "exit 1": false, "exit 127": true, "kill -9 $$": false} {
		if err := storage.Run(t.Context(), nil, nil, "sh", "-c", script); storage.FailedToStart(err) != want {
			t.Errorf("%s: %v", script, err)
		}
	}
	if err := storage.Run(t.Context(), nil, nil, "/no/such/program"); !storage.FailedToStart(err) {
		t.Errorf("a missing program: %v", err)
	}
}
