//go:build room && measure

package labtest

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/testutil/figure"
)

// After a power cut, the cluster address must answer again no later than an HA guest of the same node.
func TestMeasureMovingTheClusterAddress(t *testing.T) {
	const runs = 3
	for _, fencing := range []string{"lease", "BMC"} {
		t.Run(fencing, func(t *testing.T) {
			r := open(t)
			if fencing == "BMC" {
				r.Fenced()
			}
			r.Must("n1", "cluster address set "+lab.FloatingAddress)
			f := r.useAddress()
			g := r.Guest(100).On("n1").Protected()
			var addressTimes, guestTimes Timing
			for range runs {
				holder := f.movesFrom("", "the last run")
				if row, _ := g.Find(); row.Node != holder {
					g.Migrate(row.Node, holder, true)
				}
				g.AwaitProtected()
				answered := make(chan time.Time)
				cut := r.PowerOff(holder)
				go func() { answered <- f.firstAnswer() }()
				started := g.MustStartElsewhere(holder, cut).started.Sub(cut)
				g.MustAnswer(patience)
				guest, address := time.Since(cut), (<-answered).Sub(cut)
				fmt.Printf("%s: the address answers after %v; QEMU starts after %v, and its guest answers after %v\n", fencing,
					address.Round(10*time.Millisecond), started.Round(10*time.Millisecond), guest.Round(10*time.Millisecond))
				addressTimes.Values = append(addressTimes.Values, address)
				guestTimes.Values = append(guestTimes.Values, guest)
				if address > guest {
					t.Errorf("the address answers %v after the guest", address-guest)
				}
				r.PowerOn(holder)
				r.AllWell()
				r.Eventually(holder+" accepts guests", patience, func() error {
					row, _ := g.Find()
					check, err := r.API("n1").CheckMigration(r.ctx(attempt), row.Node, g.id, api.MigrateRequest{Target: holder})
					if err == nil && !check.Targets[0].Eligible {
						err = errors.New("not yet")
					}
					return err
				})
			}
			address, _ := addressTimes.Median()
			guest, _ := guestTimes.Median()
			figure.Time("address/"+fencing, address).Against(figure.MS(guest)).
				Want("≤ 1 × in each run", !t.Failed()).Report(t)
		})
	}
}

// firstAnswer starts a request every 50 ms, because one whose SYN is lost waits for a second.
func (f floating) firstAnswer() time.Time {
	var first atomic.Pointer[time.Time]
	var wg sync.WaitGroup
	for end := time.Now().Add(patience); first.Load() == nil && time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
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
