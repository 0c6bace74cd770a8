package dir

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/testutil"
)

func TestAFileSystemWithoutHolesIsDetected(t *testing.T) {
	for kind, want := range map[string]bool{"tmpfs": true, "ramfs": false} {
		dir := t.TempDir()
		if err := unix.Mount(kind, dir, kind, 0, ""); err != nil {
			t.Skipf("needs to mount: %v", err)
		}
		t.Cleanup(func() { testutil.Must(t, unix.Unmount(dir, unix.MNT_DETACH)) })
		file := filepath.Join(dir, "empty")
		testutil.Must(t, os.WriteFile(file, nil, 0o600))
		if got := punchesHoles(file); got != want {
			t.Errorf("%s: got %v", kind, got)
		}
	}
}
