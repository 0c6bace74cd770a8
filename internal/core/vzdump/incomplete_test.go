package vzdump_test

import (
	"testing"

	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/testutil"
)

func TestABackupOfAllGuestsSkipsThoseThatAreBeingCreatedOrDestroyed(t *testing.T) {
	for lock, want := range map[string]bool{"create": false, "destroyed": false, "snapshot": true} {
		conf := testutil.Value(pveconf.ParseGuest([]byte("lock: " + lock + "\n")))(t)
		if got := (vzdump.Selection{All: true}).Admits(conf); got != want {
			t.Errorf("lock %s: selected: %t", lock, got)
		}
	}
}
