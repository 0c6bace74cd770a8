package state_test

import (
	"testing"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
)

func TestAListOfGuestsInAMessageIsSortedAndShort(t *testing.T) {
	many := []model.VMID{101}
	for id := model.VMID(3998); id >= 1000; id-- {
		many = append(many, id)
	}
	for want, ids := range map[string][]model.VMID{
		"101, 1009, 1010": {1009, 101, 1010},
		"101, 1000, 1001, 1002, 1003, 1004, 1005, 1006, 1007, 1008, ...; 3000 in total": many,
	} {
		if got := state.JoinIDs(ids); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
