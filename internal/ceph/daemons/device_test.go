package daemons

import (
	"encoding/binary"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// device creates a 1 MiB file as a fake device, optionally with a swap signature.
func device(t *testing.T, swap bool) string {
	t.Helper()
	if _, err := exec.LookPath("wipefs"); err != nil {
		t.Skip("wipefs is not installed: ", err)
	}
	const header, signature = 1024, 4086 // where the kernel looks for them, with pages of 4 KiB
	content := make([]byte, 1<<20)
	if swap {
		binary.LittleEndian.PutUint32(content[header:], 1)     // the version
		binary.LittleEndian.PutUint32(content[header+4:], 255) // the last page
		copy(content[signature:], "SWAPSPACE2")
	}
	path := filepath.Join(t.TempDir(), "sdb")
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestADeviceWithDataIsRefusedByNameAndNothingIsWritten(t *testing.T) {
	used := device(t, true)
	before, err := os.ReadFile(used)
	if err != nil {
		t.Fatal(err)
	}
	if err := checkBlank(t.Context(), used); err == nil ||
		!strings.Contains(err.Error(), used+" contains data (swap)") {
		t.Errorf("got %v", err)
	}
	if after, err := os.ReadFile(used); err != nil || string(after) != string(before) {
		t.Errorf("the device was changed (%v)", err)
	}
}

func TestBlankDeviceIsAccepted(t *testing.T) {
	if err := checkBlank(t.Context(), device(t, false)); err != nil {
		t.Error(err)
	}
}

func TestMissingDeviceErrorIncludesPath(t *testing.T) {
	missing := device(t, false) + "x"
	if err := checkBlank(t.Context(), missing); err == nil ||
		!strings.Contains(err.Error(), "check "+missing+" for existing data") {
		t.Errorf("got %v", err)
	}
}

func TestLabelCopiesAreErasedAndOtherDataStays(t *testing.T) {
	f, err := os.Create(filepath.Join(t.TempDir(), "sdb"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	content := map[int64]string{1 << 30: label, 10 << 30: "other data", 100 << 30: label}
	for offset, text := range content {
		if _, err := f.WriteAt([]byte(text), offset); err != nil {
			t.Fatal(err)
		}
	}
	if err := eraseLabelCopies(f.Name()); err != nil {
		t.Fatal(err)
	}
	for offset, text := range content {
		got := make([]byte, len(text))
		if _, err := f.ReadAt(got, offset); err != nil || (string(got) == text) == (text == label) {
			t.Errorf("at %d: %q (%v)", offset, got, err)
		}
	}
}

func TestOSDIsRelinkedAfterDeviceNameChanges(t *testing.T) {
	k, f := newSupervisor(t, "osd.0")
	k.dev = t.TempDir()
	d := Daemon{"osd", "0"}
	link := filepath.Join(d.dir(k.lib), "block")
	write := func(name, text string) error { return os.WriteFile(filepath.Join(k.dev, name), []byte(text), 0o600) }
	if err := errors.Join(os.MkdirAll(d.dir(k.lib), 0o755), os.Symlink(filepath.Join(k.dev, "vdb"), link),
		os.WriteFile(filepath.Join(d.dir(k.lib), "fsid"), []byte("mine\n"), 0o600),
		write("vdb", label+"other"), write("zd0", label+"mine")); err != nil {
		t.Fatal(err)
	}
	if err := k.start(t.Context(), d); err == nil || len(f.started) != 0 {
		t.Fatalf("started on another disk: %v", err)
	}
	if err := errors.Join(write("vdc", label+"mine"), k.start(t.Context(), d)); err != nil {
		t.Fatal(err)
	}
	if to, _ := os.Readlink(link); filepath.Base(to) != "vdc" || len(f.started) != 1 {
		t.Errorf("linked to %s, started %v", to, f.started)
	}
}
