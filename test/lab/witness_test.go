//go:build lab

package labtest

import (
	"strings"
	"testing"
)

// A witness is a node that votes in etcd but runs no guests.
func TestTwoNodesAndAWitnessRecoverAGuest(t *testing.T) {
	r := fresh(t, "witness", 3)
	r.names = r.names[:2]
	r.BuildCluster()
	r.names = nodes()
	steps := r.HowTo("cluster-size.md", "Add a witness")
	key := steps.Run("n1")
	if out := steps.Run("n3", "KEY", key); !strings.Contains(out, "n3 (local) (witness)") {
		t.Errorf("the status does not show the witness:\n%s", out)
	}
	r.AwaitHealthy()
	if err := r.votes("n1", 3, 3, 2); err != nil {
		t.Error(err)
	}

	g := r.Guest(100).On("n1")
	r.Refused("n3", "vm create 101", "n3 is a witness")
	r.Refused("n1", "vm migrate 100 --to n3", "n3 is a witness")
	if out := r.Must("n1", "ha maintenance on n3"); !strings.Contains(out.out+out.err,
		"n3 is a witness and has no guests") {
		t.Errorf("maintenance mode of the witness: %s", out)
	}
	r.Must("n1", "ha maintenance off n3")
	g.WithHA()
	r.Refused("n1", "ha migrate vm:100 --to n3", "n3 is a witness")
	if out := r.Must("n3", "ha status").out; strings.Contains(out, "n3") {
		t.Errorf("HA treats the witness as a recovery target:\n%s", out)
	}
	if out := r.Sauh("n1", "doctor").out; strings.Contains(out, "nas") {
		t.Errorf("doctor complains about the storage:\n%s", out)
	}
	if out := r.Must("n1", "api get /cluster/resources type=storage").out; strings.Contains(out, "n3") ||
		!strings.Contains(out, "storage/n2/nas") {
		t.Errorf("the storages are not those of n1 and n2:\n%s", out)
	}
	failover(r, g, "n1")
	if row, err := g.Find(); err != nil || row.Node != "n2" {
		t.Errorf("the guest is on %q: %v", row.Node, err)
	}
	r.Must("n3", "cluster leave --yes")
}
