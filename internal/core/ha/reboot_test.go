package ha_test

import (
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/pveconf"
)

// exitsWhileBusy ends a guest's process while a task has locked the guest.
func (d *workerDialogue) exitsWhileBusy() {
	d.t.Helper()
	delete(d.v.Processes, 100)
	d.send(ha.ProcessGone{VMID: 100, Busy: true})
}

func TestRebootIsNotACrash(t *testing.T) {
	d := newWorkerDialogue(t)
	d.guest(100, pveconf.HAStarted)
	d.setRunning(100)
	d.view()
	d.now = time.Hour
	for range 3 {
		d.exitsWhileBusy() // arrives before the view that shows the guest as busy
		d.send(ha.Tick{})
		d.v.Busy[100] = "reboot"
		d.view()
		d.now += 10 * time.Second
		d.setRunning(100)
		d.view()
		delete(d.v.Busy, 100)
		d.view()
	}
	d.now += time.Second
	d.exits(100, "start vm:100 attempt 1") // the first crash, so no delay
}

func TestAGuestThatDoesNotComeBackFromARebootIsStarted(t *testing.T) {
	d := newWorkerDialogue(t)
	d.guest(100, pveconf.HAStarted)
	d.setRunning(100)
	d.view()
	d.now = time.Hour
	d.exitsWhileBusy()
	d.v.Busy[100] = "reboot"
	d.view()
	delete(d.v.Busy, 100)
	d.view("start vm:100 attempt 1")
}
