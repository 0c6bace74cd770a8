package console

import (
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestConsoleLimitIsSharedByUserAndTheirTokens(t *testing.T) {
	var open openCount
	var release func()
	for range maxConsoles {
		release = testutil.Value(open.acquire("joe@pve!ci"))(t)
	}
	_, err := open.acquire("joe@pve")
	testutil.WantError(t, err, model.ErrBusy, "joe@pve already has 128 open consoles on this node; close one first")
	testutil.Value(open.acquire("ada@pve"))(t)
	release()
	testutil.Value(open.acquire("joe@pve"))(t)
}
