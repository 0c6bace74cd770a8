package storagetest

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

// activating checks that Attach reactivates a volume, with its content, after a reboot or an administrator deactivated
// it.
func activating(t *testing.T, s Setup) {
	if s.Deactivate == nil {
		t.Skip("volumes of this storage need no activation")
	}
	for _, f := range s.formats() {
		t.Run(string(f), func(t *testing.T) {
			needImg(t)
			d := newDriver(t, s)
			id := allocate(t, d, storage.Allocation{VMID: guest, Format: f, Size: 2 * units.MiB}).ID
			fill(t, d, id, "1")
			image := attach(t, d, id)
			release := open(t, image.Path, f)
			if err := s.Deactivate(image.Path); err == nil {
				t.Error("an open volume was deactivated")
			}
			release()
			wantPattern(t, d, id, "1")
			for _, pattern := range []string{"2", "3"} {
				noError(t, s.Deactivate(image.Path))
				out, err := exec.CommandContext(t.Context(), "qemu-io", "-f", string(f), "-c", "write -P 9 0 64k",
					image.Path).CombinedOutput()
				if err == nil && !strings.Contains(string(out), "failed") {
					t.Errorf("an inactive volume was written: %s", out)
				}
				for range 2 { // idempotent
					if again := attach(t, d, id); again != image {
						t.Errorf("Attach of an inactive volume: %+v; before it was %+v", again, image)
					}
				}
				fill(t, d, id, pattern)
				wantPattern(t, d, id, pattern)
			}
			noError(t, s.Deactivate(image.Path))
			if got := sizeOf(t, d, id); got != 2*units.MiB {
				t.Errorf("the inactive volume has %d bytes", got)
			}
			noError(t, d.Delete(t.Context(), id))
			if ids := list(t, d); len(ids) != 0 {
				t.Errorf("left behind: %v", ids)
			}
		})
	}
}

func attach(t *testing.T, d storage.Driver, volid string) storage.Attachment {
	t.Helper()
	a, err := d.Attach(t.Context(), volid)
	noError(t, err)
	return a
}

// attachmentKind compares an attachment with what the kernel finds at its path.
func attachmentKind(t *testing.T, s Setup) {
	d := newDriver(t, s)
	a := attach(t, d, allocate(t, d, storage.Allocation{VMID: guest, Format: s.bestFormat(), Size: units.MiB}).ID)
	want := storage.Attachment{Kind: storage.KindClient, Path: a.Path, Format: s.bestFormat()}
	if filepath.IsAbs(a.Path) {
		info, err := os.Stat(a.Path)
		noError(t, err)
		want.Kind = map[fs.FileMode]storage.AttachmentKind{
			0: storage.KindFile, fs.ModeDevice: storage.KindDevice,
		}[info.Mode().Type()]
	}
	if s.FakeDevices && want.Kind == storage.KindFile {
		want.Kind = storage.KindDevice
	}
	if a != want {
		t.Errorf("got %+v, want %+v", a, want)
	}
	if _, fileless := d.(storage.Fileless); fileless != (a.Kind == storage.KindClient) {
		t.Errorf("the attachment is %+v, but the driver is Fileless: %v", a, fileless)
	}
}

// detaching checks that Detach spares each kind of user, and that a detached volume is intact.
func detaching(t *testing.T, s Setup) {
	needImg(t)
	d, ctx := newDriver(t, s), t.Context()
	id := allocate(t, d, storage.Allocation{VMID: guest, Format: storage.Raw, Size: 2 * units.MiB}).ID
	fill(t, d, id, "1")
	before := time.Now()
	image := attach(t, d, id)
	present := func() bool {
		_, err := os.Stat(image.Path)
		return err == nil || image.Kind == storage.KindClient
	}
	spares := func(user string, idleSince time.Time) {
		t.Helper()
		if err := d.Detach(ctx, id, idleSince); s.Detaches {
			wantErr(t, "Detach with "+user, err, storage.ErrInUse)
		} else {
			noError(t, err)
		}
		if !present() {
			t.Fatalf("the volume was taken from %s", user)
		}
	}
	spares("a caller that has not opened it yet", before)
	closeImage := open(t, image.Path, storage.Raw)
	spares("a process that has it open", time.Now())
	closeImage()
	if copier, ok := d.(storage.Copier); ok {
		_, release, err := copier.Source(ctx, id, "")
		noError(t, err)
		spares("a copy", time.Now())
		release()
	}
	idleSince := time.Now()
	for range 2 { // idempotent
		_, err := d.Lookup(ctx, id)
		noError(t, err)
		noError(t, d.Detach(ctx, id, idleSince))
	}
	if _, err := d.Lookup(ctx, id); err != nil || present() == s.Detaches {
		t.Errorf("after Detach and Lookup, the path exists: %v; error %v", present(), err)
	}
	wantPattern(t, d, id, "1")
}
