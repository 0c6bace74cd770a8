package ha

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cli/command"
)

func TestExplainShowsHowToClearErrorState(t *testing.T) {
	const remedy = "run `sauh ha set vm:141 --state disabled`, then `sauh ha set vm:141 --state started`"
	for status, want := range map[string]bool{"error": true, "started": false} {
		var out strings.Builder
		printExplanation(&command.Env{}, &out, api.HAExplanation{SID: "vm:141", Status: status})
		if got := strings.Contains(out.String(), remedy); got != want {
			t.Errorf("status %s: remedy shown %t, want %t:\n%s", status, got, want, out.String())
		}
	}
}
