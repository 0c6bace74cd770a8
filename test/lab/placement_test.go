//go:build room

package labtest

import (
	"errors"
	"strings"
	"testing"
)

// Without its network, n2 would be chosen: it is as empty as n3, and first by name.
func TestAGuestIsRecoveredOnlyWhereItsBridgeExists(t *testing.T) {
	r := open(t)
	for _, node := range []string{"n1", "n3"} {
		r.Shell(node, "ip link add vmbr9 up type bridge")
	}
	g := r.Guest(100).On("n1").Protected()
	r.Must("n1", "vm set 100 --set net1=virtio,bridge=vmbr9")
	r.Eventually("the explanation names the bridge", patience, func() error {
		out := r.Must("n2", "ha explain vm:100").out
		if !strings.Contains(out, "n2 has no bridge vmbr9") || strings.Contains(out, "n3 has no bridge") {
			return errors.New(out)
		}
		return nil
	})
	if started := g.MustStartElsewhere("n1", r.PowerOff("n1")); started.node != "n3" {
		t.Errorf("the guest was recovered on %s, which lacks its bridge", started.node)
	}
}
