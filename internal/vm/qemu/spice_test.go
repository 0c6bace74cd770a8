package qemu

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/testutil"
)

func TestSPICEIsOfferedForQXLAndVirtioAndAddsNoDevice(t *testing.T) {
	for vga, want := range map[string]bool{
		"qxl": true, "qxl4": true, "virtio": true, "virtio-gl": true, "std": false, "vmware": false, "serial0": false,
	} {
		s := testutil.Value(fromText(t, "vga: "+vga+"\n"))(t)
		if s.SPICE != want {
			t.Errorf("vga: %s: SPICE is %v, want %v", vga, s.SPICE, want)
		}
		before := Argv(s)
		s.ServesSPICE = true
		with := Argv(s)
		at := slices.Index(with, "-spice")
		if at < 0 || !slices.Equal(slices.Delete(with, at, at+2), before) {
			t.Errorf("vga: %s: SPICE changes more than one option: %q", vga, Argv(s))
		}
	}
}

func TestMissingSPICEServerErrorNamesRemedy(t *testing.T) {
	for text, want := range map[string]string{
		"vga: std\n":                         "sauh vm set 100 --set vga=qxl",
		"vga: qxl\n":                         "apt install qemu-system-modules-spice",
		"vga: qxl\nargs: -spice port=5930\n": "remove -spice from args",
	} {
		s := testutil.Value(fromText(t, text))(t)
		if err := s.checkSPICE(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}
}

// The Spec is that of a migration's source, which has the module.
func TestAGuestStartsOnANodeWithoutTheSPICEModule(t *testing.T) {
	b := newTestbed(t)
	dir, err := os.MkdirTemp("", "qemu")
	testutil.Must(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	testutil.Must(t, os.Chmod(dir, 0o755)) // the guest's user runs the script
	script := fmt.Sprintf("#!/bin/sh\ncase \"$*\" in *-spice*) exit 1;; esac\nexec %s \"$@\"\n",
		testutil.Value(exec.LookPath(Binary))(t))
	testutil.Must(t, os.WriteFile(filepath.Join(dir, Binary), []byte(script), 0o755))
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))

	s := b.spec(100)
	s.SPICE, s.ServesSPICE = true, true
	p := b.start(t, s)
	err = p.SetSPICEPassword(t.Context(), "secret", time.Second)
	if err == nil || !strings.Contains(err.Error(), "qemu-system-modules-spice") {
		t.Errorf("SetSPICEPassword: %v, want the name of the package", err)
	}
	if !p.Spec().SPICE {
		t.Error("the guest would not get SPICE back on a node with the module")
	}
}
