package guest

import (
	"context"
	"path/filepath"
	"testing"
	"time"

	"sauh.dev/sauh/internal/lab/integrity"
	"sauh.dev/sauh/internal/testutil"
)

func TestIntegrityWorkloadStopsWhenGuestServicesStop(t *testing.T) {
	var writers *integrity.Writers
	t.Cleanup(func() { // runs after the services have ended
		defer writers.Stop()
		// One response may still be on its way.
		if writers.Wait(testutil.Context(t, 200*time.Millisecond), 2) == nil {
			t.Error("the guest still executes requests, which would fail while it powers off")
		}
	})
	ctx := testutil.Context(t, time.Minute)
	disk := testutil.Value(integrity.Prepare(ctx, integrity.Config{
		Target: serveAll(t, newGuest(t)).HTTP.Addr().String(), Device: filepath.Join(t.TempDir(), integrity.FileName),
		Size: 1 << 20, OldClusters: 2,
	}))(t)
	writers = disk.Start(context.WithoutCancel(ctx), integrity.Load{})
	testutil.Must(t, writers.Wait(ctx, 1))
}
