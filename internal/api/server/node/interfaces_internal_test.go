package node

import (
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/netconf"
)

func TestATunnelIsListedWithItsStateOnlyIfTheFileDefinesIt(t *testing.T) {
	defined := []netconf.Interface{{Name: "dummy0", Kind: netconf.Unknown}}
	rows := interfaceRows(
		[]api.Interface{{Name: "dummy0", Kind: netconf.Unknown, Up: true}, {Name: "sit0", Kind: netconf.Unknown}},
		api.NetworkConfig{Current: defined, Staged: defined},
	)
	if len(rows) != 1 || rows[0]["iface"] != "dummy0" || rows[0]["active"] != 1 {
		t.Errorf("got %v, want only dummy0, active", rows)
	}
}
