//go:build room

package labtest

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"
)

// People hold, wake and reboot a guest that HA minds, and HA neither undoes that nor takes it for a fault.
func TestAProtectedGuestIsSuspendedResumedAndRebooted(t *testing.T) {
	r := open(t)
	g := r.Guest(100).On("n1").Protected()
	before := g.QEMU()
	r.Must("n2", "vm suspend 100")
	r.Throughout(3*time.Second, "the guest stands still", func() error {
		row, err := g.FindAt("n1")
		if err == nil && row.QMPStatus != "paused" {
			err = fmt.Errorf("QEMU is %s", row.QMPStatus)
		}
		return err
	})
	if _, err := g.Stats(); err == nil {
		t.Error("a guest that is suspended answers")
	}
	r.Refused("n3", "vm shutdown 100", "VM is paused - cannot shutdown")
	r.Must("n3", "vm resume 100")
	g.MustAnswer(patience)
	if now := g.QEMU(); now.pid != before.pid {
		t.Errorf("its process is %v and was %v", &now, &before)
	}
	r.Must("n1", "vm sendkey 100 a ctrl-c")
	if a := r.Must("n3", "vm monitor 100 info status"); !strings.Contains(a.out, "VM status: running") {
		t.Errorf("the monitor says %s", a)
	}
	r.Must("n1", "vm reboot 100 --timeout 3m")
	g.MustAnswer(patience)
	if now := g.QEMU(); now.pid == before.pid || now.node != "n1" {
		t.Errorf("after the reboot its process is %v", &now)
	}
	r.Eventually("HA is content", patience, func() error {
		st, err := g.HA()
		if err == nil && (st.Status != "started" || st.State != "started") {
			err = errors.New(st.Status + ", requested " + st.State)
		}
		return err
	})
}
