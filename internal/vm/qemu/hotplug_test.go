package qemu

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qmp/qmptest"
)

// image creates another disk image.
func (b testbed) image(t *testing.T, name string) string {
	t.Helper()
	path := filepath.Join(b.runDir, name)
	if err := errors.Join(os.WriteFile(path, nil, 0o600), os.Truncate(path, 1<<20)); err != nil {
		t.Fatal(err)
	}
	return path
}

func extraDisk(id, path string) Disk {
	return Disk{
		ID: id, Volume: "nas:" + filepath.Base(path), Path: path, Format: storage.Raw, WError: "stop", RError: "stop",
	}
}

// After a change, the VM equals a freshly started one, and a restarted agent (Sauh's per-node service) knows the
// plugged devices.
func TestDiskAndNICHotplug(t *testing.T) {
	b := newTestbed(t)
	s := b.spec(100)
	s.Machine, s.SCSIController = withLayout("pc"), "virtio-scsi-pci"
	p := b.start(t, s)
	before := tree(t, p)
	want := s
	for _, d := range []Disk{
		extraDisk("virtio1", b.image(t, "one.raw")), extraDisk("scsi3", b.image(t, "two.raw")),
		extraDisk("scsi4", b.image(t, "three.raw")),
	} {
		want = want.WithDisk(d)
		if err := p.Change(t.Context(), want, d.ID); err != nil {
			t.Fatal(err)
		}
	}
	want = want.WithNIC(NIC{ID: "net1", Device: "e1000", MAC: "BC:24:11:00:00:02"})
	if err := p.Change(t.Context(), want, "net1"); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(want, p.Spec()); diff != "" {
		t.Errorf("the Spec (-want +got):\n%s", diff)
	}
	if diff := cmp.Diff(want, b.adopt(t, 100).Spec()); diff != "" {
		t.Errorf("found again (-want +got):\n%s", diff)
	}
	qmptest.Eject(t, p.Spec().SpareSocket())
	for _, id := range []string{"virtio1", "scsi3", "scsi4", "net1"} {
		if err := p.Change(t.Context(), p.Spec().Without(id), id); err != nil {
			t.Fatal(err)
		}
	}
	if diff := cmp.Diff(before, tree(t, p)); diff != "" {
		t.Errorf("the machine (-before +after):\n%s", diff)
	}
	if diff := cmp.Diff(s, p.Spec(), cmpopts.EquateEmpty()); diff != "" {
		t.Errorf("the Spec (-before +after):\n%s", diff)
	}
}

func TestRefusedChangeLeavesVMUnchanged(t *testing.T) {
	b := newTestbed(t)
	s := b.spec(100)
	s.Machine = withLayout("pc")
	p := b.start(t, s)
	before := tree(t, p)
	for _, d := range []Disk{extraDisk("virtio1", b.disk), extraDisk("virtio1", filepath.Join(b.runDir, "none.raw"))} {
		if err := p.Change(t.Context(), s.WithDisk(d), d.ID); err == nil || !isQMPError(err) {
			t.Errorf("%s: %v", d.Path, err)
		}
	}
	if diff := cmp.Diff(before, tree(t, p)); diff != "" {
		t.Errorf("the machine (-before +after):\n%s", diff)
	}
	if diff := cmp.Diff(s, p.Spec()); diff != "" || p.changingDevice() != "" {
		t.Errorf("the Spec (-before +after):\n%s", diff)
	}
	good := extraDisk("virtio1", b.image(t, "one.raw"))
	if err := p.Change(t.Context(), s.WithDisk(good), good.ID); err != nil {
		t.Errorf("a valid change is refused afterwards: %v", err)
	}
}

func TestUnreleasedDeviceIsCleanedUpLater(t *testing.T) {
	t.Parallel() // mostly waits for releaseTimeout
	b := newTestbed(t)
	s := b.spec(100)
	s.Machine = withLayout("pc")
	s = s.WithDisk(extraDisk("virtio1", b.image(t, "one.raw")))
	p := b.start(t, s)
	err := p.Change(t.Context(), s.Without("virtio1"), "virtio1")
	var held *DeviceNotReleasedError
	if !errors.As(err, &held) || !errors.Is(err, model.ErrBusy) {
		t.Fatalf("unreleased device: %v", err)
	}
	if err := p.Reconcile(t.Context()); err != nil {
		t.Error(err)
	}
	if _, there := p.Spec().Disk("virtio1"); !there {
		t.Error("the Spec lacks a disk that the VM has")
	}
	qmptest.Eject(t, p.Spec().SpareSocket())
	testutil.Eventually(t, "the device is gone", func() bool {
		there, err := p.devices(t.Context())
		return err == nil && !slices.Contains(there, "virtio1")
	})
	if err := p.Reconcile(t.Context()); err != nil {
		t.Error(err)
	}
	if _, there := p.Spec().Disk("virtio1"); there {
		t.Error("the Spec still has the disk")
	}
	if diff := cmp.Diff([]string{"drive-virtio0", "file-virtio0"}, blockNodes(t, p)); diff != "" {
		t.Errorf("the image is still open:\n%s", diff)
	}
}

// Reconcile repairs the state left by an agent that died at any QMP command of a change.
func TestReconcileRepairsInterruptedChange(t *testing.T) {
	b := newTestbed(t)
	s := b.spec(100)
	s.Machine, s.SCSIController = withLayout("pc"), "virtio-scsi-pci"
	p := b.start(t, s)
	before := tree(t, p)
	next := s.WithDisk(extraDisk("scsi1", b.image(t, "one.raw")))
	parts := next.partsOf("scsi1")
	qmptest.Eject(t, p.Spec().SpareSocket())
	for n := range len(parts) + 1 {
		if err := p.saveSpec(next, "scsi1"); err != nil {
			t.Fatal(err)
		}
		for _, part := range parts[:n] {
			if err := p.do(t.Context(), part.Add()); err != nil {
				t.Fatal(err)
			}
		}
		p.Close()
		p = b.adopt(t, 100)
		if err := p.Reconcile(t.Context()); err != nil {
			t.Errorf("after %d of %d commands: %v", n, len(parts), err)
		}
		want := s
		if n == len(parts) {
			want = next
		}
		if diff := cmp.Diff(want, p.Spec()); diff != "" || p.changingDevice() != "" {
			t.Errorf("after %d of %d commands (-want +got):\n%s", n, len(parts), diff)
		}
		if n < len(parts) {
			if diff := cmp.Diff(before, tree(t, p)); diff != "" {
				t.Errorf("after %d of %d commands the machine is (-before +after):\n%s", n, len(parts), diff)
			}
		}
	}
}

func blockNodes(t *testing.T, p *Process) []string {
	t.Helper()
	var all []struct {
		Name string `json:"node-name"`
		File string `json:"file"`
		RO   bool   `json:"ro"`
	}
	if err := p.Execute(t.Context(), "query-named-block-nodes", map[string]bool{"flat": true}, &all); err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, n := range all {
		if !strings.HasPrefix(n.Name, "#") {
			names = append(names, n.Name)
		}
	}
	slices.Sort(names)
	return names
}

func TestCDIsChangedAndEjected(t *testing.T) {
	b := newTestbed(t)
	s := b.spec(100)
	s.Machine, s.SCSIController = withLayout("pc"), "virtio-scsi-pci"
	disc := func(name string) Disk {
		d := Disk{ID: "scsi1", Volume: "none", CDROM: true}
		if name != "" {
			d.Volume, d.Path, d.Format = "nas:"+name, b.image(t, name), storage.Raw
			if err := os.Chmod(d.Path, 0o644); err != nil { // QEMU opens world-readable files by path
				t.Fatal(err)
			}
		}
		return d
	}
	s = s.WithDisk(disc("a.iso"))
	p := b.start(t, s)
	for _, name := range []string{"b.iso", "", "", "a.iso"} {
		if err := p.Change(t.Context(), s.WithDisk(disc(name)), "scsi1"); err != nil {
			t.Fatalf("%q: %v", name, err)
		}
		var blocks []struct {
			QDev     string `json:"qdev"`
			Inserted struct {
				Image struct {
					Filename string `json:"filename"`
				} `json:"image"`
			} `json:"inserted"`
			TrayOpen bool `json:"tray_open"`
		}
		if err := p.Execute(t.Context(), "query-block", nil, &blocks); err != nil {
			t.Fatal(err)
		}
		for _, d := range blocks {
			if d.QDev == "scsi1" && (d.TrayOpen || !strings.HasSuffix(d.Inserted.Image.Filename, name) ||
				name == "" && d.Inserted.Image.Filename != "") {
				t.Errorf("with %q the drive has %+v", name, d)
			}
		}
	}
	missing := disc("a.iso")
	missing.Path = filepath.Join(b.runDir, "none.iso")
	if err := p.Change(t.Context(), s.WithDisk(missing), "scsi1"); !isQMPError(err) {
		t.Errorf("a missing disc: %v", err)
	}
	if got := blockNodes(t, p); !slices.Contains(got, "drive-scsi1") {
		t.Errorf("the previous disc is gone: %v", got)
	}
}
