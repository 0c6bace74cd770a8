package rbd_test

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// A template conversion checks this list before it changes anything.
func TestSnapshotsOfOtherProgramsAreListed(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	d := open(t, cfg)
	v := testutil.Value(d.Allocate(t.Context(), storage.Allocation{VMID: 100, Size: units.MiB}))(t)
	output(t, "rbd", "snap", "create", cfg.Pool+"/"+cfg.Namespace+"/vm-100-disk-0@2026.01.02", "-c", cfg.Conf)
	if diff := cmp.Diff([]string{"2026.01.02"}, testutil.Value(d.Snapshots(t.Context(), v.ID))(t)); diff != "" {
		t.Error(diff)
	}
}
