//go:build lab && (breaks || measure)

package labtest

import (
	"encoding/json"
	"errors"
	"fmt"
	"testing"
	"time"
)

// cephLeader moves the active manager to the node of the leading monitor and returns that node.
func (r *testLab) cephLeader() (leader string) {
	r.t.Helper()
	r.Eventually("one node has both the leading monitor and the active manager", waitTimeout, func() error {
		var monitors struct {
			Leader string `json:"quorum_leader_name"`
		}
		var managers struct {
			Active string `json:"active_name"`
		}
		err := errors.Join(
			json.Unmarshal([]byte(r.Shell("n1", "ceph --format json quorum_status")), &monitors),
			json.Unmarshal([]byte(r.Shell("n1", "ceph --format json mgr stat")), &managers))
		if err == nil && managers.Active != monitors.Leader {
			r.Shell("n1", "ceph mgr fail")
			err = fmt.Errorf("monitor %s, manager %s", monitors.Leader, managers.Active)
		}
		leader = monitors.Leader
		return err
	})
	return leader
}

func TestGuestSurvivesLossOfCephLeader(t *testing.T) {
	r := open(t)
	r.setUpOwnCeph("led", "")
	g := r.Guest(156).On("n1")
	r.Must("n1", "vm disk move 156 virtio0 --delete --storage led")
	for range 3 {
		lost := r.cephLeader()
		owner := r.otherThan(lost)
		g.On(owner)
		l := g.StartWriteVerifier()
		r.PowerOff(lost)
		r.Throughout(20*time.Second, "Ceph has lost its leader", nil)
		l.MustProgress(waitTimeout)
		r.PowerOn(lost)
		r.Eventually("Ceph is healthy again", waitTimeout, func() error { return r.checkCeph(owner) })
		r.Record("guest stall", longestStall(l.MustBeIntact()))
		r.AwaitHealthy()
	}
	r.Must("n1", "vm stop 156")
	r.Must("n1", "vm destroy 156")
}
