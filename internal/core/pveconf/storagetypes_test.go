package pveconf_test

import (
	"testing"

	"sauh.dev/sauh/internal/core/pveconf"
)

func TestEverySpellingOfSparseMakesAZFSStorageThin(t *testing.T) {
	zfs := pveconf.StorageTypeOf("zfspool")
	for value, thin := range map[string]bool{"": true, "1": true, "yes": true, "On": true, "0": false, "no": false} {
		if zfs.Reserves(map[string]string{"sparse": value}) == thin {
			t.Errorf("sparse %q: want thin = %t", value, thin)
		}
	}
	if !zfs.Reserves(nil) || !pveconf.StorageTypeOf("lvm").Reserves(map[string]string{"sparse": "1"}) {
		t.Error("a storage without the option is thin")
	}
}
