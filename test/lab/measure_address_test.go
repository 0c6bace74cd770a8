//go:build lab && measure

package labtest

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/testutil/figure"
)

// After a power cut, the cluster address (the floating IP address of the API) must answer again no later than an
// HA-managed guest of the same node.
func TestMeasureMovingTheClusterAddress(t *testing.T) {
	r := open(t)
	r.Must("n1", "cluster address set "+lab.FloatingAddress)
	f := r.useAddress()
	g := r.Guest(100).On("n1").WithHA()
	for _, fencing := range []string{"lease", "BMC"} {
		if fencing == "BMC" {
			r.UseBMCs()
		}
		var addressTimes, guestTimes []time.Duration
		met := true
		for range figure.Runs(1) {
			address, guest := f.powerCut(g)
			addressTimes, guestTimes = append(addressTimes, address), append(guestTimes, guest)
			met = met && address <= guest
		}
		figure.Times("address/"+fencing, addressTimes).Against(figure.Times("", guestTimes).Value).
			Want("≤ 1 × in each run", met).Report(t)
	}
}

// powerCut cuts the power of the node with the address and the guest, and returns when each of them answers again.
func (f addressClient) powerCut(g *guest) (address, guest time.Duration) {
	r, holder := f.r, f.movesFrom("", "the last run")
	if row, _ := g.Find(); row.Node != holder {
		r.Eventually(holder+" accepts guests", waitTimeout, func() error {
			check, err := r.API("n1").CheckMigration(r.ctx(attemptTimeout), row.Node, g.id,
				api.MigrateRequest{Target: holder})
			if err == nil && !check.Targets[0].Eligible {
				err = errors.New("not yet")
			}
			return err
		})
		g.Migrate(row.Node, holder, true)
	}
	g.AwaitHA()
	responded := make(chan time.Time, 1)
	poweredOff := r.PowerOff(holder)
	go func() { responded <- f.firstAnswer() }()
	g.MustStartElsewhere(holder, poweredOff)
	g.MustRespond(waitTimeout)
	guest, address = time.Since(poweredOff), (<-responded).Sub(poweredOff)
	r.PowerOn(holder)
	r.AwaitHealthy()
	return address, guest
}

// firstAnswer starts a request every 50 ms, because one whose SYN is lost waits for a second.
func (f addressClient) firstAnswer() time.Time {
	var first atomic.Pointer[time.Time]
	var wg sync.WaitGroup
	for end := time.Now().Add(waitTimeout); first.Load() == nil &&
		time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		wg.Go(func() {
			if _, err := f.holder(time.Second); err == nil {
				first.CompareAndSwap(nil, new(time.Now()))
			}
		})
	}
	wg.Wait()
	first.CompareAndSwap(nil, new(time.Now()))
	return *first.Load()
}
