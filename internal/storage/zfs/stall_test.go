package zfs

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func TestStalledZFSFuseDaemonIsResumed(t *testing.T) {
	library, trigger := preload(t, "stall"), filepath.Join(t.TempDir(), "stall")
	d := secondDaemon(t, "LD_PRELOAD="+library, "STALL_FILE="+trigger)
	var mounted []string
	for range 2 {
		v, err := d.Allocate(t.Context(), storage.Allocation{VMID: 100, Size: units.MiB})
		must(t, err)
		_, err = d.Attach(t.Context(), v.ID)
		must(t, err)
		mounted = append(mounted, v.ID)
	}
	must(t, os.WriteFile(trigger, nil, 0o600))
	testutil.Eventually(t, "the daemon stalls", func() bool {
		_, err := os.Stat(trigger)
		return errors.Is(err, fs.ErrNotExist)
	})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err := d.Attach(ctx, mounted[0]) // TestMain runs ResolveStalls
	must(t, err)
}
