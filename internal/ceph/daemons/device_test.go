package daemons

import (
	"encoding/binary"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// device makes a file of 1 MiB that stands for a device, with a swap area on it if that is wanted.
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
	if err := checkBlank(t.Context(), used); err == nil || !strings.Contains(err.Error(), used+" contains data (swap)") {
		t.Errorf("got %v", err)
	}
	if after, err := os.ReadFile(used); err != nil || string(after) != string(before) {
		t.Errorf("the device was changed (%v)", err)
	}
}

func TestABlankDeviceIsTaken(t *testing.T) {
	if err := checkBlank(t.Context(), device(t, false)); err != nil {
		t.Error(err)
	}
}

func TestADeviceThatIsNotThereIsNamed(t *testing.T) {
	missing := device(t, false) + "x"
	if err := checkBlank(t.Context(), missing); err == nil || !strings.Contains(err.Error(), "check "+missing+" for existing data") {
		t.Errorf("got %v", err)
	}
}
