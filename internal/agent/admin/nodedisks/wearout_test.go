package nodedisks

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/testutil"
)

func TestWearoutIsTheRemainingEndurance(t *testing.T) {
	for report, want := range map[string]*int{
		`{"nvme_smart_health_information_log":{"percentage_used":0}}`:                      new(100),
		`{"nvme_smart_health_information_log":{"percentage_used":130}}`:                    new(0),
		`{"scsi_percentage_used_endurance_indicator":7}`:                                   new(93),
		`{"ata_smart_attributes":{"table":[{"name":"Wear_Leveling_Count","value":88}]}}`:   new(88),
		`{"ata_smart_attributes":{"table":[{"name":"Reallocated_Sector_Ct","value":99}]}}`: nil,
	} {
		health, err := parseSMART([]byte(report))
		testutil.Must(t, err)
		if diff := cmp.Diff(want, health.Wearout); diff != "" {
			t.Errorf("%s: %s", report, diff)
		}
	}
}
