package preset

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
)

func TestTheFenceReasonIsTheOneThatAManagerLoggedLast(t *testing.T) {
	const byBMC = "redfish: n3-bmc reports that n3 is powered off"
	observer := lease.NewObserver(lease.DefaultParams(), "n1")
	observer.Record("n3", model.Live{}, 1, 0)
	byLease := observer.CheckTakeover("n3", time.Minute).Reason
	entry := func(second int64, node, reason string) string {
		var b strings.Builder
		r := slog.NewRecord(time.Unix(second, 0), slog.LevelWarn, "ha: "+ha.FenceNode{Node: node, Reason: reason}.Why(),
			0)
		r.Add("revision", 7)
		if err := slog.NewTextHandler(&b, nil).Handle(t.Context(), r); err != nil {
			t.Fatal(err)
		}
		return b.String()
	}
	for name, tt := range map[string]struct {
		logs   []string
		reason string
	}{
		"BMC":                {[]string{"", "noise\n" + entry(1, "n3", byBMC)}, byBMC},
		"lease":              {[]string{entry(1, "n3", byLease)}, byLease},
		"a second manager":   {[]string{entry(9, "n3", byLease), entry(1, "n3", byBMC)}, byLease},
		"another node":       {[]string{entry(1, "n2", byLease)}, ""},
		"an unknown reason":  {[]string{entry(1, "n3", `it said "bye"`)}, `it said "bye"`},
		"a truncated entry":  {[]string{entry(1, "n3", byBMC)[:70]}, ""},
		"nothing in any log": {[]string{"", ""}, ""},
	} {
		if reason := fenceReason("n3", tt.logs); reason != tt.reason {
			t.Errorf("%s: got %q, want %q", name, reason, tt.reason)
		}
	}
}
