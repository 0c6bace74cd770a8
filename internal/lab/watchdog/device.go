// Package watchdog emulates a hardware watchdog for a lab node: a device file with the ioctls of the Linux watchdog
// interface. The lab resets the node when it expires.
//
// It does not use the host's watchdog, and resets nothing by itself.
//
// Invariant: once armed, the timer expires unless the device is written to or kept alive. Closing the device stops the
// timer only after the letter 'V' was written. Start reading at [Device]; fuse.go serves it as a file.
package watchdog

import (
	"fmt"
	"sync"
	"syscall"
	"time"
)

// Default and limits of the timeout, in whole seconds. The default is softdog's.
const (
	DefaultTimeout = 60 * time.Second
	minTimeout     = time.Second
	maxTimeout     = 65535 * time.Second
)

// Device is the timer behind one device file. It is safe for concurrent use.
type Device struct {
	expired func(timeout time.Duration)

	mu          sync.Mutex
	timeout     time.Duration
	timer       *time.Timer // nil while disarmed
	deadline    time.Time
	open        bool
	expectClose bool // 'V' was in the last write
	cardReset   bool // this watchdog caused the last reset (WDIOF_CARDRESET)
}

// New returns a disarmed Device. When the timer expires, the Device is disarmed and expired is called on its own
// goroutine.
func New(expired func(timeout time.Duration)) *Device {
	return &Device{expired: expired, timeout: DefaultTimeout}
}

// PowerOn disarms the device and restores its defaults. cardReset indicates that the watchdog caused this boot, which
// GETBOOTSTATUS reports.
func (d *Device) PowerOn(cardReset bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.disarm()
	d.timeout, d.open, d.expectClose, d.cardReset = DefaultTimeout, false, false, cardReset
}

// Open opens and arms the device. It returns EBUSY if the device is already open.
func (d *Device) Open() syscall.Errno {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.open {
		return syscall.EBUSY
	}
	d.open, d.expectClose = true, false
	d.arm()
	return 0
}

// Write keeps the device alive; a 'V' in it allows the next Close to disarm.
func (d *Device) Write(data []byte) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(data) == 0 {
		return
	}
	d.expectClose = false
	for _, c := range data {
		d.expectClose = d.expectClose || c == 'V'
	}
	d.feed()
}

// Close releases the device. Unless the last write had a 'V', it restarts the timer once more and leaves it running, as
// Linux does.
func (d *Device) Close() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.expectClose {
		d.disarm()
	}
	d.feed()
	d.open, d.expectClose = false, false
}

// KeepAlive restarts the timer if it is armed.
func (d *Device) KeepAlive() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.feed()
}

// SetTimeout changes the timeout and keeps the device alive. EINVAL outside 1 s to 65535 s.
func (d *Device) SetTimeout(timeout time.Duration) syscall.Errno {
	if timeout < minTimeout || timeout > maxTimeout {
		return syscall.EINVAL
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.timeout = timeout
	d.feed()
	return 0
}

// Timeout returns the configured timeout and the time left, which is 0 while disarmed.
func (d *Device) Timeout() (timeout, left time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.timer == nil {
		return d.timeout, 0
	}
	return d.timeout, max(time.Until(d.deadline), 0)
}

// CausedLastReboot reports whether the watchdog caused the last reset.
func (d *Device) CausedLastReboot() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.cardReset
}

// Enable arms or disarms the device while it is open.
func (d *Device) Enable(on bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if on {
		d.arm()
	} else {
		d.disarm()
	}
}

// String describes the state: "off", "armed, 5s" or "armed, 5s, not open".
func (d *Device) String() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case d.timer == nil:
		return "off"
	case d.open:
		return fmt.Sprintf("armed, %v", d.timeout)
	}
	return fmt.Sprintf("armed, %v, not open", d.timeout)
}

// The following methods require mu.

func (d *Device) feed() {
	if d.timer != nil {
		d.arm()
	}
}

// arm creates a new timer each time, so that a timer that is just firing can see that it was replaced.
func (d *Device) arm() {
	d.disarm()
	d.deadline = time.Now().Add(d.timeout)
	timeout := d.timeout
	var t *time.Timer
	t = time.AfterFunc(timeout, func() {
		d.mu.Lock()
		current := d.timer == t
		if current {
			d.timer = nil
		}
		d.mu.Unlock()
		if current {
			d.expired(timeout)
		}
	})
	d.timer = t
}

func (d *Device) disarm() {
	if d.timer != nil {
		d.timer.Stop()
	}
	d.timer = nil
}
