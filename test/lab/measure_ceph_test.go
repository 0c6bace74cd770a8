//go:build lab && measure

package labtest

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil/figure"
)

// The scenarios on Ceph keep both cores busy, so no other lab may run beside them.
func TestMeasureRecoveryOnCeph(t *testing.T) {
	exclusive(t)
	var container figure.Figure
	t.Run("without Ceph", func(t *testing.T) {
		exclusive(t)
		r := open(t)
		r.UseBMCs()
		container = r.recovery("container", 1, containerPowerCut("nas"))
		container.Report(t)
	})
	report := func(f figure.Figure, factor float64, base figure.Figure) {
		f.Want(fmt.Sprintf("≤ %g times %s", factor, scenarioOf(base)), f.Value <= factor*base.Value).Report(t)
	}
	r := open(t)
	r.Must("n1", setUpCeph+"fast")
	r.AwaitFenceTests()
	blocklist := r.recovery("ceph", 1, powerCutOnCeph)
	r.recoversWithin(time.Minute, "ceph-unreachable", cephUnreachable)
	r.Must("n1", "ha fence remove blocklist")
	report(blocklist, 0.7, r.recoversWithin(13*time.Second, "ceph-lease", powerCutOnCeph))
	r.Must("n1", "ha remove vm:100")
	r.Must("n1", "vm stop 100")
	r.UseBMCs()
	report(r.recovery("container-ceph", 1, containerPowerCut("fast")), 2, container)
}

func (r *testLab) awaitCeph() {
	r.t.Helper()
	r.Eventually("Ceph is healthy", waitTimeout, func() error { return r.checkCeph("n1") })
}

// guestOnCeph returns guest 100 with its disk on a healthy Ceph.
func (r *testLab) guestOnCeph() *guest {
	r.awaitCeph()
	g := r.Guest(100).On("n1")
	if !strings.Contains(r.Must("n1", "vm config 100").out, "fast:") {
		r.Must("n1", "vm disk move 100 virtio0 --delete --storage fast")
		g.MustRespond(waitTimeout)
	}
	return g
}

// powerCutOnCeph is failoverAfter a power cut, which also takes a monitor and a third of the OSDs.
func powerCutOnCeph(r *testLab) time.Duration {
	r.guestOnCeph()
	return failoverAfter(powerCut, false)(r)
}

// cephUnreachable returns a guest's longest write stall when only its node loses its connections to Ceph.
func cephUnreachable(r *testLab) time.Duration {
	g := r.guestOnCeph().On(r.names[rand.N(len(r.names))]).WithHA()
	l := g.StartWriteVerifier()
	g.losesPath(cephPorts)
	return longestStall(l.MustBeIntact())
}

// containerPowerCut is the time from a power cut until a container on the storage accepts connections again.
func containerPowerCut(storage string) scenario {
	return func(r *testLab) time.Duration {
		if storage != "nas" {
			r.awaitCeph()
		}
		c := &haContainer{guest: r.Guest(150)}
		if _, err := c.Find(); errors.Is(err, model.ErrNotFound) {
			c = newHAContainer(r, storage, nil)
		}
		st := r.Cluster("n1")
		lost := r.otherThan(st.Manager, st.Leader)
		// HA refuses or withdraws the move until the target has confirmed its access to a newly used storage.
		r.Eventually("the container is on "+lost, waitTimeout, func() error {
			if c.await("runs", "n1", func(s api.HAResource) bool { return s.Status == "started" }); c.owner == lost {
				return nil
			}
			_, err := r.API("n1").HAMove(r.ctx(attemptTimeout), "ct:150", "migrate", lost)
			return cmp.Or(err, errors.New("it is on "+c.owner))
		})
		c.mustRunOn(lost)
		l := c.StartWriteVerifier()
		l.MustProgress(waitTimeout)
		r.waitOut(rand.N(renewalInterval))
		since := r.PowerOff(lost)
		r.Eventually("the container accepts connections", waitTimeout, func() error {
			conn, err := c.connect(80, pollInterval)
			if err != nil {
				return err
			}
			return conn.Close()
		})
		took := time.Since(since)
		l.MustProgress(waitTimeout)
		l.MustBeIntact()
		return took
	}
}
