package cluster

import (
	"slices"
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/doctor"
)

func TestAnAddressConflictIsReportedOnceWithItsGuests(t *testing.T) {
	shared := []string{"10.0.0.7"}
	got := addressConflicts([]api.GuestAddresses{
		{VMID: 100},
		{VMID: 140, Conflicts: shared},
		{VMID: 141, Conflicts: shared},
	})
	want := []doctor.Issue{{Code: doctor.GuestAddressTwice, Text: "guests 140, 141 use 10.0.0.7"}}
	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
