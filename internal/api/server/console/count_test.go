package console

import (
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestAUsersConsolesAreLimitedTogetherWithThoseOfTheTokens(t *testing.T) {
	var open openCount
	var leave func()
	for range maxConsoles {
		leave = testutil.Value(open.enter("joe@pve!ci"))(t)
	}
	_, err := open.enter("joe@pve")
	testutil.WantError(t, err, model.ErrBusy, "joe@pve already has 128 open consoles on this node; close one first")
	testutil.Value(open.enter("ada@pve"))(t)
	leave()
	testutil.Value(open.enter("joe@pve"))(t)
}
