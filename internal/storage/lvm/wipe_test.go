package lvm

import (
	"crypto/rand"
	"testing"
)

func TestOnlyOwnDeletedVolumesAreWiped(t *testing.T) {
	for name, want := range map[string]bool{
		delPrefix + "vm-100-disk-0-" + rand.Text():      true,
		delPrefix + "base-100-disk-0-" + rand.Text():    true,
		delPrefix + "vm-100-state-a-b.c-" + rand.Text(): true,
		"del-olddata":                        false,
		"del-olddata-" + rand.Text():         false,
		"del-vm-100-disk-0":                  false, // an administrator may have renamed it
		"del-vm-100-disk-0-wanted":           false,
		"del-vm-backup":                      false,
		"vm-100-disk-0":                      false,
		"old-del-vm-100-disk-" + rand.Text(): false,
	} {
		if got := (&Driver{cfg: Config{SafeRemove: true}}).awaitsWipe(logicalVolume{Name: name}); got != want {
			t.Errorf("%s is overwritten: %v, want %v", name, got, want)
		}
	}
}
