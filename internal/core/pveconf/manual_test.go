package pveconf_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil/golden"
)

func TestManualListsGuestOptionsWithoutEffect(t *testing.T) {
	var keys []string
	keysOf := map[string][]string{} // by ignored sub-options, so that all disk buses share a row
	for _, r := range pveconf.Effects() {
		switch {
		case r.Effect != pveconf.NoEffect:
		case r.Options == "":
			keys = append(keys, r.Key)
		default:
			keysOf[r.Options] = append(keysOf[r.Options], r.Key)
		}
	}
	list := func(names []string) string {
		return "`" + strings.Join(slices.Sorted(slices.Values(names)), "`, `") + "`"
	}
	var table strings.Builder
	fmt.Fprintf(&table, "| Option | Ignored part |\n|---|---|\n| %s | All |\n", list(keys))
	for _, options := range slices.Sorted(maps.Keys(keysOf)) {
		fmt.Fprintf(&table, "| %s | %s |\n", list(keysOf[options]), list(strings.Fields(options)))
	}
	golden.CheckSection(t, "../../../docs/reference/guest-options.md",
		"go test ./internal/core/pveconf -run Manual -update", table.String())
}
