package storage

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// Every error of the checks that precede qemu-img reports an invalid image, and the checks accept no extent but the
// image's own.
func FuzzImportedHeaders(f *testing.F) {
	for _, b := range signatures() {
		f.Add(append(append(make([]byte, b.at), b.magic...), make([]byte, sectorSize)...))
	}
	const descriptor = "# Disk DescriptorFile\ncreateType=\"vmfs\"\nRW 1 FLAT \"web-flat.vmdk\" 0\n"
	f.Add([]byte(descriptor))
	f.Add([]byte(descriptor + "RW 1 FLAT \"other.vmdk\" 0\n"))
	dir := f.TempDir()
	for _, name := range []string{"web-flat.vmdk", "other.vmdk"} {
		testutil.Must(f, os.WriteFile(filepath.Join(dir, name), make([]byte, sectorSize), 0o600))
	}
	file := filepath.Join(dir, "web.vmdk")
	f.Fuzz(func(t *testing.T, content []byte) {
		data := io.NewSectionReader(bytes.NewReader(content), 0, int64(len(content)))
		format, err := formatOf("/web", data)
		switch format {
		case string(Raw):
			err = checkRaw(file, data)
		case formatVHD:
			err = checkVHD(file, data)
		case formatVMDK:
			err = checkExtents(file, data, false)
		case string(QCOW2):
			err = checkSelfContained(file, data)
		}
		if err != nil && !errors.Is(err, model.ErrInvalid) && !errors.Is(err, ErrNotFound) {
			t.Errorf("got %v, want ErrInvalid or ErrNotFound", err)
		}
		if text := string(content); err == nil && format == formatVMDK && text[0] == '#' &&
			strings.Contains(text, "\nRW 1 FLAT \"other.vmdk\"") {
			t.Errorf("%q is accepted", text)
		}
	})
}
