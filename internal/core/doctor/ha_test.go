package doctor

import (
	"fmt"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
)

func haSymptoms() []symptom {
	verdict := func(down bool) func(*Facts) {
		return func(f *Facts) {
			f.Cluster.Verdicts = []Verdict{
				{SID: "vm:100", Down: down, Reason: "why"}, {SID: "ct:101", Down: down, Reason: "why"},
			}
		}
	}
	return []symptom{
		{HAGuestDown, verdict(true), "", "vm:100 and ct:101: why", verdict(false)},
		{HAUnprotected, verdict(false), "", "vm:100 and ct:101: why", verdict(true)},
		nodeSymptom(VolumeLeft),
	}
}

func TestUnprotectedGuestsAreGroupedByCauseAndReportedOnce(t *testing.T) {
	f := healthyCluster()
	f.Cluster.Tolerance = &Tolerance{Failed: []string{"n1"}, Unplaceable: []string{"vm:100"}}
	for id := range model.VMID(1000) {
		v := Verdict{SID: (100 + id).SID(), Reason: "no quorum"}
		if id < 30 {
			v.Reason = fmt.Sprint("cause ", id)
		}
		f.Cluster.Verdicts = append(f.Cluster.Verdicts, v)
	}
	got := Evaluate(f)
	if len(got) != listedCauses+1 || Worst(got) != Warning {
		t.Fatalf("%d findings, the worst is a %s", len(got), Worst(got))
	}
	for i, want := range map[int]string{
		0: "vm:149 and 950 more: no quorum", 1: "vm:100: cause 0",
		listedCauses: "vm:128 and 1 more: see 'sauh ha check'",
	} {
		if !strings.HasSuffix(got[i].Reason, want) {
			t.Errorf("finding %d is %q, want %q", i, got[i].Reason, want)
		}
	}
}
