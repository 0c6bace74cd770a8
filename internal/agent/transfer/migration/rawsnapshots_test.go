package migration_test

import (
	"errors"
	"os"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/testutil"
)

func TestATargetThatCannotHoldRawSnapshotsIsRefusedBeforeTheShutdown(t *testing.T) {
	for want, answer := range map[string]error{
		"upgrade it; otherwise delete the snapshots":  errors.ErrUnsupported,
		"no reflinks; otherwise delete the snapshots": errors.New("no reflinks"),
	} {
		r := newRestartFixture(t)
		testutil.Must(t, os.WriteFile(dir.SnapshotPath(r.withSnapshot(), "one"), make([]byte, 4096), 0o600))
		r.before = failAt("check-raw-snapshots", answer)
		if err := r.migrate(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
		r.want("check-raw-snapshots", "n1")
	}
}
