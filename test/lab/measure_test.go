//go:build lab && measure

package labtest

import (
	"fmt"
	"testing"
	"time"

	"sauh.dev/sauh/internal/testutil/figure"
)

// scenario injects a fault and returns the time of the recovery. It ends the test if there is nothing to measure.
type scenario func(r *testLab) time.Duration

// recovery repeats a scenario in this lab, and repairs the lab after each run. The figure is the median. It has no
// value if a run fails: for example, if a guest runs twice or loses a record.
func (r *testLab) recovery(name string, runs int, measure scenario) figure.Figure {
	var times []time.Duration
	for run := range figure.Runs(runs) {
		ok := r.t.Run(fmt.Sprintf("%s-%d", name, run+1), func(t *testing.T) {
			r := newTestLab(t, r.labEnv)
			t.Cleanup(r.Repair)
			times = append(times, measure(r))
			for _, v := range r.violationsSince(r.began) {
				t.Error("two QEMUs of one guest ran at once:", v)
			}
		})
		r.AwaitHealthy()
		st, err := r.API("n1").HAStatus(r.ctx(waitTimeout))
		if err != nil || len(st.Alarms) > 0 {
			r.t.Fatalf("%s: alarms of the double-run detector: %+v, %v", name, st.Alarms, err)
		}
		if !ok {
			times = nil
			break
		}
	}
	return figure.Times("ha/"+name, times)
}

// recoversWithin reports one run of a scenario, with a limit.
func (r *testLab) recoversWithin(limit time.Duration, name string, measure scenario) figure.Figure {
	f := r.recovery(name, 1, measure).Within(limit)
	f.Report(r.t)
	return f
}

// leaderRecovers repeats the fault that base measured, on the node that is both HA manager and etcd leader, and reports
// the time.
func (r *testLab) leaderRecovers(name string, inject fault, base figure.Figure) {
	const election = 2 * time.Second
	f := r.recovery(name, 1, failoverAfter(inject, true))
	f.Want(fmt.Sprintf("≤ %g s more than %s", election.Seconds(), scenarioOf(base)),
		f.Value <= base.Value+figure.MS(election)).Report(r.t)
}

func scenarioOf(f figure.Figure) string { return f.Name[len("ha/"):] }

func TestMeasureRecoveryByLease(t *testing.T) {
	const limit = 13 * time.Second
	r := open(t)
	r.recoversWithin(2500*time.Millisecond, "suspicion", detectionTime)
	r.leaderRecovers("lease-leader", powerCut, r.recoversWithin(limit, "lease", failoverAfter(powerCut, false)))
	r.recoversWithin(limit, "lease-cut-off", failoverAfter(isolation, false))
	r.recoversWithin(limit, "lease-hung", failoverAfter(hangNode, false))
}

func TestMeasureRecoveryByBMC(t *testing.T) {
	const limit = 8 * time.Second
	r := open(t)
	r.UseBMCs()
	r.leaderRecovers("power-off-leader", powerCut,
		r.recoversWithin(4*time.Second, "power-off", failoverAfter(powerCut, false)))
	r.leaderRecovers("cut-off-leader", isolation, r.recoversWithin(limit, "cut-off", failoverAfter(isolation, false)))
	r.recoversWithin(limit, "hung", failoverAfter(hangNode, false))
	r.recoversWithin(limit, "hung-agent", failoverAfter(hangAgent, false))
}

func TestMeasureRecoveryWithoutANodeFailure(t *testing.T) {
	r := open(t)
	r.recoversWithin(30*time.Second, "storage-hangs", func(r *testLab) time.Duration {
		return storageLost(r, openHangs)
	})
	r.recoversWithin(30*time.Second, "storage-fails", storageFails)
	r.recovery("qemu-killed", len(r.names), qemuKilled).Within(2 * time.Second).Report(t)
	r.recoversWithin(resumeLimit, "networks-gone", networkOutage(30*time.Second))
}

func TestMeasureRecoveryWithTheFastProfile(t *testing.T) {
	r := openWithNodes(t, 3, "fast")
	r.recoversWithin(time.Second, "suspicion-fast", detectionTime)
	r.recoversWithin(9*time.Second, "lease-fast", failoverAfter(powerCut, false))
	r.recoversWithin(9*time.Second, "lease-cut-off-fast", failoverAfter(isolation, false))
	r.UseBMCs()
	r.recoversWithin(2*time.Second, "power-off-fast", failoverAfter(powerCut, false))
}
