//go:build room && measure

package labtest

import (
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/lease"
)

// The longest silence that the manual promises to be harmless ends when the guard would be about to freeze the guests.
func TestMeasureTheLongestHarmlessSilence(t *testing.T) {
	r, p := open(t), lease.DefaultParams()
	r.outlastsSilence(func() {
		r.awaitRenewal("n3") // or a second of its lease is over at the cut
		r.Cut("n3")
		r.waitOut(p.Lease - p.FreezeMargin - p.Renew)
	})
}

// awaitRenewal returns just after a node has renewed its lease.
func (r *room) awaitRenewal(node string) {
	r.t.Helper()
	for last, end := int64(0), time.Now().Add(patience); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		in, err := r.API(node).NodeInfo(r.ctx(patience), node)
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
