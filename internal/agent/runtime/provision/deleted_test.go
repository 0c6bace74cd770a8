package provision_test

import (
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestTheIDOfADestroyedGuestIsRemembered(t *testing.T) {
	n := agenttest.NewNode(t)
	for range 2 {
		n.Put(model.GuestConfigKey("n1", 100), "name: web\n")
		testutil.Must(t, n.DestroyGuest(100))
	}
	n.Put(model.GuestConfigKey("n1", 101), "name: db\n") // waits for the store cache
	if guests := n.Member.Backend.Guests; !guests.MayHaveExisted(100) || guests.MayHaveExisted(101) {
		t.Errorf("100: %v, 101: %v", guests.MayHaveExisted(100), guests.MayHaveExisted(101))
	}
}
