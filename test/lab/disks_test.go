//go:build lab

package labtest

import (
	"errors"
	"fmt"
	"testing"
	"time"
)

// WithSnapshots gives the guest a disk that supports snapshots.
func (g *guest) WithSnapshots() *guest {
	g.diskOptions = "format=qcow2,"
	return g
}

// A snapshot interrupted by a node failure leaves a lock. The node that recovers the guest cleans up.
func TestGuestIsRecoveredDuringASnapshot(t *testing.T) {
	r := open(t)
	g := r.Guest(141).WithSnapshots().On("n2").WithHA()
	g.DirtyOver(96, busyDirtyRate) // so that saving the memory takes a while
	r.Must("n1", "vm snapshot 141 broken --vmstate --no-wait")
	lock := func() string {
		conf, err := r.API("n1").StoredConfig(r.ctx(waitTimeout), "n1", g.id)
		if err != nil {
			t.Fatal(err)
		}
		return conf.Values["lock"]
	}
	for end := time.Now().Add(waitTimeout); lock() != "snapshot" &&
		time.Now().Before(end); time.Sleep(time.Millisecond) {
	}
	r.PowerOff("n2")
	if got := lock(); got != "snapshot" {
		t.Errorf("the guest has the lock %q: the snapshot finished before the power loss", got)
	}
	r.Eventually("guest 141 runs on another node", waitTimeout, func() error {
		row, err := g.Find()
		if err == nil && (row.Node == "n2" || row.Status != "running") {
			err = fmt.Errorf("it is %s on %s", row.Status, row.Node)
		}
		return err
	})
	g.MustRespond(waitTimeout)
	r.Eventually("guest 141 has no lock", waitTimeout, func() error {
		conf, err := r.API("n1").StoredConfig(r.ctx(waitTimeout), "n1", g.id)
		if lock := conf.Values["lock"]; err == nil && lock != "" {
			err = errors.New(lock)
		}
		return err
	})
	r.Must("n1", "vm snapshot 141 whole")
}
