package storages

import (
	"testing"
	"time"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

func TestABlockVolumeIsKeptOnceAUserCouldHaveWrittenToIt(t *testing.T) {
	recently, longAgo := time.Now().Add(-time.Minute), time.Now().Add(-time.Hour)
	for name, c := range map[string]struct {
		shared bool
		active time.Time
		known  Evidence
		want   bool
	}{
		"just after the interruption": {true, recently, ByIdentity, false},
		"known only by its name":      {false, recently, ByName, true},
		"shared, an hour later":       {true, longAgo, ByIdentity, true},
		"local, an hour later":        {false, longAgo, ByIdentity, sys.BootTime() > unattendedLimit},
		"a replica, an hour later":    {false, longAgo, BySync, false},
	} {
		if got := isForeign(storage.Volume{}, c.shared, c.active, c.known); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
