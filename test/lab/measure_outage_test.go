//go:build lab && measure

package labtest

import (
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/lease"
)

// The longest outage that the manual calls harmless ends just before the node's lease expires, when the guard (the
// node's self-fencing daemon) would freeze the guests.
func TestMeasureTheLongestHarmlessOutage(t *testing.T) {
	r, p := open(t), lease.DefaultParams()
	r.survivesOutage(func() {
		r.awaitRenewal("n3") // otherwise up to a second of the lease has already passed
		r.Unplug("n3")
		r.waitOut(p.Lease - p.FreezeMargin - p.Renew)
	})
}

// awaitRenewal returns just after a node has renewed its lease.
func (r *testLab) awaitRenewal(node string) {
	r.t.Helper()
	for last, end := int64(0), time.Now().Add(waitTimeout); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		in, err := r.API(node).NodeInfo(r.ctx(waitTimeout), node)
		if err != nil {
			r.t.Fatal(err)
		}
		if last > 0 && in.Guard.LeaseMS > last {
			return
		}
		last = in.Guard.LeaseMS
	}
	r.t.Fatalf("%s does not renew its lease", node)
}
