package hacontrol_test

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/agent/ha/hacontrol"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
)

func TestTheLogDoesNotRepeatAnActionsError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var text strings.Builder
		log := hacontrol.LogAction(slog.New(slog.NewTextHandler(&text, nil)))
		move := ha.Recover{VMID: 100, From: "n3", To: "n1"}
		warns := func(what string, times, want int, err error) {
			t.Helper()
			text.Reset()
			for i := range times {
				log(move, fmt.Errorf("port %d: %w", i, err))
				time.Sleep(5 * time.Second)
			}
			if got := strings.Count(text.String(), "level=WARN"); got != want {
				t.Errorf("%s: %d warnings, want %d:\n%s", what, got, want, &text)
			}
		}
		broken := errors.New("broken")
		warns("a few conflicts", 3, 0, store.ErrConflict)
		warns("conflicts that do not end", 20, 1, store.ErrConflict)
		warns("another error", 100, 1, broken)
		warns("the same after ten minutes", 100, 1, broken)
		log(move, nil)
		warns("the same after a success", 1, 1, broken)
	})
}
