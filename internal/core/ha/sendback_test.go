package ha_test

import (
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/ha"
)

func TestGuestReturnsToMaintenanceNodeIfAllOtherStartsFail(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.container(200, "n1")
	s.run(second)
	s.failActions(ha.FailOther, func(node string, a ha.Action) bool {
		_, start := a.(ha.Start)
		return start && node != "n1"
	})
	s.maintain("n1", true)
	s.run(time.Minute)
	s.wantGuests("ct:200 n1 started running")
	s.log = nil
	s.run(10 * time.Minute)
	s.wantLog()

	s.heal()
	s.maintain("n1", false)
	s.run(second)
	s.maintain("n1", true)
	s.run(time.Minute)
	s.wantGuests("ct:200 n2 started running")
}
