package rbd_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func TestARollbackReportsItsProgress(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	d, volid := open(t, cfg), createLargeVolume(t, cfg, "1G")
	testutil.Must(t, d.Snapshot(t.Context(), volid, "one"))
	var done, total int64
	ctx := storage.WithProgress(t.Context(), func(n, of int64) { done, total = n, of })
	if err := d.Rollback(ctx, volid, "one"); err != nil || done != 1<<30 || total != 1<<30 {
		t.Errorf("got %v after %d of %d bytes", err, done, total)
	}
}

// It pauses the whole cluster, so it is not parallel.
func TestClientBlockedOnCephHitsStallTimeout(t *testing.T) {
	cfg := config(t)
	createLargeVolume(t, cfg, "1G")
	output(t, "ceph", "-c", cfg.Conf, "osd", "pause")
	defer output(t, "ceph", "-c", cfg.Conf, "osd", "unpause")
	limit, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	ctx, cancel := storage.WithStallTimeout(limit, 12*time.Second) // longer than between two keepalives
	defer cancel()
	err := storage.Run(ctx, nil, nil, "rbd", "rm", cfg.Pool+"/"+cfg.Namespace+"/vm-100-disk-0", "-c", cfg.Conf)
	if err == nil || !strings.Contains(err.Error(), "no progress") {
		t.Errorf("got %v, want a stall", err)
	}
}
