package storagetest

import (
	"os/exec"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

// activating checks that File reactivates a volume, with its content, after a reboot or an administrator deactivated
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
			path, _, err := d.File(t.Context(), id)
			noError(t, err)
			release := open(t, path, f)
			if err := s.Deactivate(path); err == nil {
				t.Error("an open volume was deactivated")
			}
			release()
			wantPattern(t, d, id, "1")
			for _, pattern := range []string{"2", "3"} {
				noError(t, s.Deactivate(path))
				out, err := exec.CommandContext(t.Context(), "qemu-io", "-f", string(f), "-c", "write -P 9 0 64k",
					path).CombinedOutput()
				if err == nil && !strings.Contains(string(out), "failed") {
					t.Errorf("an inactive volume was written: %s", out)
				}
				for range 2 { // idempotent
					if again, _, err := d.File(t.Context(), id); err != nil || again != path {
						t.Errorf("File of an inactive volume: %s, %v; before it was %s", again, err, path)
					}
				}
				fill(t, d, id, pattern)
				wantPattern(t, d, id, pattern)
			}
			noError(t, s.Deactivate(path))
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
