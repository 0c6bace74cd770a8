package journal

import (
	"encoding/json"
	"testing"
)

func exampleComparison() *Comparison {
	return &Comparison{Storages: []Storage{
		{
			Name: "local", GoodFor: "one node", Figures: map[string]float64{
				"sync_write_ms": 2, "write_mib_per_s": 100, "cpu_s": 0,
			}, Notes: map[string]string{"failover_s": "never"},
		},
		{
			Name: "Ceph", GoodFor: "any <node> may die",
			Figures: map[string]float64{"sync_write_ms": 20, "write_mib_per_s": 10, "cpu_s": 0},
		},
		{Name: "NFS", Missing: "no server"},
	}}
}

func TestStoragesAsJSONLeaveOutWhatWasNotMeasured(t *testing.T) {
	text, err := json.Marshal(exampleComparison().Storages[2])
	if err != nil {
		t.Fatal(err)
	}
	if want := `{"name":"NFS","type":"","good_for":"","missing":"no server","load":0}`; string(text) != want {
		t.Errorf("got %s, want %s", text, want)
	}
}
