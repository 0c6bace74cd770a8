package qemu

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/block"
)

// blockVolume is like a logical volume of one extent: a link below /dev to a device that only root may open.
func blockVolume(t *testing.T) string {
	t.Helper()
	image := filepath.Join(t.TempDir(), "image")
	testutil.Must(t, os.WriteFile(image, make([]byte, 4<<20), 0o600))
	return loopVolume(t, image)
}

// loopVolume is blockVolume for an existing image.
func loopVolume(t *testing.T, image string) string {
	t.Helper()
	dir, err := os.MkdirTemp("/dev", "sauh-test-")
	if err != nil {
		t.Skip("needs a writable /dev: ", err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	device, err := sys.AttachLoop(image, filepath.Join(dir, "loop"))
	if err != nil {
		t.Skip("needs loop devices: ", err)
	}
	t.Cleanup(func() { device.Close() })
	testutil.Must(t, os.Chmod(dir, 0o755))
	testutil.Must(t, os.Symlink("loop", filepath.Join(dir, "volume")))
	return filepath.Join(dir, "volume")
}

func TestACDOnABlockDeviceCanBeRead(t *testing.T) {
	b := newTestbed(t)
	path := blockVolume(t)
	content := bytes.Repeat([]byte{0x5a}, 2048)
	testutil.Must(t, WriteImage(t.Context(), path, storage.Raw, content, filepath.Join(b.runDir, "passing")))
	byPath, err := DiskFromConfig(t.Context(), pveconf.Disk{Key: "ide3", Volume: path, CDROM: true}, node1{})
	testutil.Must(t, err)
	s := b.spec(100)
	s.Disks = append(s.Disks, byPath, Disk{
		ID: "ide2", Volume: "lvm:vm-100-cloudinit", Path: path, CDROM: true, Direct: true,
	})
	p := b.start(t, s)
	defer kill(t, p)
	for _, d := range s.Disks[1:] {
		size, err := block.Of(p).Size(t.Context(), d.Node())
		if err != nil || size != 4<<20 {
			t.Errorf("%s has %d bytes: %v", d.ID, size, err)
		}
		var stderr string // only errors; the data goes to QEMU's output
		line := map[string]string{"command-line": fmt.Sprintf(`qemu-io %s "read 0 2048"`, d.Node())}
		testutil.Must(t, p.Execute(t.Context(), "human-monitor-command", line, &stderr))
		if out := readFileOrEmpty(fmt.Sprintf("/proc/%d/fd/1", p.PID())); stderr != "" ||
			strings.Contains(out, "read failed") {
			t.Errorf("%s: %s%s", d.ID, stderr, strings.Trim(out, "\x00"))
		}
	}
}

// refuseLinks puts a swtpm into the PATH that refuses a link as its state, as newer versions do.
func refuseLinks(t *testing.T, b testbed) {
	t.Helper()
	script := fmt.Sprintf("#!/bin/sh\nfor a; do test -L \"${a#backend-uri=file://}\" && "+
		"echo 'swtpm: Could not open file' >&2 && exit 1; done\nPATH='%s' exec swtpm \"$@\"\n", os.Getenv("PATH"))
	//nolint:gosec // a program
	testutil.Must(t, os.WriteFile(filepath.Join(b.runDir, TPMEmulator), []byte(script), 0o755))
	t.Setenv("PATH", b.runDir+":"+os.Getenv("PATH"))
}

func TestATPMOpensItsStateInAFileAndOnABlockDevice(t *testing.T) {
	b := newTestbed(t)
	s := b.withTPM(t, 100)
	refuseLinks(t, b)
	_, err := Start(t.Context(), s, b.group(100)) // a name with a comma needs the link
	wantKind(t, err, model.ErrUnavailable, "the TPM of guest 100 failed to start: swtpm: Could not open file")

	file, device := filepath.Join(b.runDir, "state.raw"), blockVolume(t)
	testutil.Must(t, os.Rename(s.Disks[1].Path, file))
	for _, path := range []string{file, device} {
		s.Disks[1].Path = path
		kill(t, b.start(t, s))
		if state, err := os.ReadFile(path); err != nil || len(bytes.Trim(state, "\x00")) == 0 {
			t.Errorf("%s has no state: %v", path, err)
		}
	}
	if _, err := sys.OpenAs(s.User, device, unix.O_RDONLY); !os.IsPermission(err) {
		t.Errorf("the guest's user opens the device after the stop: %v", err)
	}
}

func TestSecureBootFirmwareWritesItsVariablesToProtectedFlashOnABlockDevice(t *testing.T) {
	testutil.Slow(t, "boots UEFI firmware")
	b := newTestbed(t)
	template, err := os.ReadFile(VariablesTemplate(pveconf.EFIDisk{Type: "4m", PreEnrolledKeys: true}))
	if err != nil {
		t.Skip("needs the package ovmf: ", err)
	}
	path := blockVolume(t)
	testutil.Must(t, WriteImage(t.Context(), path, storage.Raw, template, filepath.Join(b.runDir, "passing")))
	g, err := pveconf.ParseGuest(
		[]byte("bios: ovmf\nmachine: q35\nmemory: 256\nvga: none\nefidisk0: " + path + ",efitype=4m\n"),
	)
	testutil.Must(t, err)
	s, err := FromConfig(t.Context(), 100, g, b.runDir, TCG, thisNode{t, b.runDir})
	testutil.Must(t, err)
	p := b.start(t, s)
	defer kill(t, p)
	var secure bool
	err = p.Execute(t.Context(), "qom-get", map[string]string{"path": "/machine/system.flash1", "property": "secure"},
		&secure)
	if err != nil || !secure {
		t.Errorf("the flash is not protected: %v", err)
	}
	testutil.Eventually(t, "the firmware has written a variable", func() bool {
		now, err := os.ReadFile(path)
		return err == nil && !bytes.Equal(now[:len(template)], template)
	})
}
