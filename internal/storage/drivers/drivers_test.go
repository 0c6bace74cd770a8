package drivers

import (
	"testing"

	"sauh.dev/sauh/internal/core/pveconf"
)

func TestExactlyTheTypesThatHoldDisksHaveADriver(t *testing.T) {
	for _, name := range pveconf.StorageTypeNames() {
		if has, want := driverOf(name).open != nil, pveconf.StorageTypeOf(name).Formats != nil; has != want {
			t.Errorf("type %s has a driver: %v, want %v", name, has, want)
		}
	}
	for _, d := range table() {
		for _, name := range d.types {
			if pveconf.StorageTypeOf(name).Name == "" {
				t.Errorf("type %s is not described in core/pveconf/storagetypes.go", name)
			}
		}
	}
}
