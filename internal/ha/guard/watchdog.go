package guard

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/host/sys"
)

// watchdogManager owns the watchdog device and its holder, a second process that keeps the device open. Linux feeds a
// watchdog when its last descriptor is closed, so without the holder, the death of the guard (the node's self-fencing
// daemon) could postpone the reset past the deadline.
type watchdogManager struct {
	cfg    Config
	log    *slog.Logger
	device watchdog
	chosen candidate // describes device
	// unstoppable are the rejected devices that cannot be stopped, by path.
	unstoppable map[string]watchdog
	// dismissedAt is when an earlier guard's holder was told to exit. The kernel may take a moment to free the device.
	dismissedAt time.Time

	holder       *os.Process
	holderExited chan struct{} // receives a value when the holder has exited
	holderError  error
}

func (d *watchdogManager) init(cfg Config) {
	d.cfg, d.log = cfg, cfg.Log
	d.unstoppable = map[string]watchdog{}
	d.holderExited = make(chan struct{}, 1)
}

func (d *watchdogManager) isOpen() bool { return d.device != nil }

// mayRetry reports whether a busy device may still become free, because its holder was dismissed just now.
func (d *watchdogManager) mayRetry() bool { return time.Since(d.dismissedAt) < 2*time.Second }

// feed feeds the open watchdog.
func (d *watchdogManager) feed() error {
	for _, w := range d.unstoppable {
		_ = w.Feed() // if this fails, the machine is reset, which is safe
	}
	return d.device.Feed()
}

// arm finds a device that fits p, configures and feeds it, and returns the timings that the guard must use with it.
// After an error, the device in use is unchanged. Opening a device feeds it, so arm may be called only when feeding is
// allowed.
func (d *watchdogManager) arm(p lease.Params) (lease.Params, error) {
	if d.device == nil && dismiss(d.cfg.Socket) {
		d.dismissedAt = time.Now()
	}
	var reasons []error
	for _, c := range candidates(d.cfg.root, d.cfg.Watchdog) {
		fitted, err := d.try(c, p)
		if err == nil {
			d.log.Info("watchdog armed", "device", c.path, "identity", d.device.Identity(), "timeout", fitted.Watchdog)
			return fitted, nil
		}
		if errors.Is(err, sys.ErrWatchdogHeld) && d.mayRetry() {
			return p, err // the previous guard's device is still armed, so no other one may take its place
		}
		d.log.Warn("cannot use watchdog", "device", c.path, "err", err)
		reasons = append(reasons, fmt.Errorf("%s: %w", c.path, err))
	}
	return p, noDeviceError(d.cfg.Watchdog, p, reasons)
}

// try makes c the device in use if it fits p.
func (d *watchdogManager) try(c candidate, p lease.Params) (lease.Params, error) {
	if err := c.check(p); err != nil {
		return p, err
	}
	if d.device != nil && c.path == d.chosen.path {
		before := d.device.Timeout()
		fitted, err := fitTimeout(d.device, p)
		if err != nil {
			err = errors.Join(err, d.device.SetTimeout(before))
		}
		return fitted, err
	}
	w, open := d.unstoppable[c.path]
	if !open {
		var err error
		if w, err = d.cfg.open(c.path); err != nil {
			return p, err
		}
	}
	fitted, err := fitTimeout(w, p)
	if err != nil {
		return p, errors.Join(err, d.release(c, w))
	}
	if d.device != nil {
		d.stopHolder()
		if err := d.release(d.chosen, d.device); err != nil {
			d.log.Error("cannot disarm the previous watchdog", "err", err)
		}
	}
	delete(d.unstoppable, c.path)
	d.device, d.chosen = w, c
	if w.CausedLastReboot() {
		d.log.Warn("the last reboot was a watchdog reset: the previous guard hung, crashed or could not freeze a guest",
			"device", c.path)
	}
	d.startHolder()
	return fitted, nil
}

// release stops a device that is not used. One that cannot be stopped is fed along with the device in use.
func (d *watchdogManager) release(c candidate, w watchdog) error {
	if c.noWayOut {
		d.unstoppable[c.path] = w
		return nil
	}
	return w.Disarm()
}

func (d *watchdogManager) stopHolder() {
	if d.holder != nil {
		_ = d.holder.Signal(syscall.SIGKILL)
		<-d.holderExited
		d.holder = nil
	}
}

// startHolder starts the holder.
func (d *watchdogManager) startHolder() {
	d.holder, d.holderError = nil, nil
	if d.device == nil || len(d.cfg.Holder) == 0 {
		return
	}
	p, err := sys.StartHolder(d.cfg.Holder, d.device.File())
	if err != nil {
		d.holderError = err
		d.log.Error("cannot start the watchdog holder process", "err", err)
		return
	}
	d.holder = p
	go func() { // not waited for: the holder must outlive a killed guard
		_, _ = p.Wait()
		time.Sleep(100 * time.Millisecond) // limits the restart rate of a holder that exits at once
		d.holderExited <- struct{}{}
	}()
}

// weaknesses describes the shortcomings of the watchdog setup.
func (d *watchdogManager) weaknesses() []string {
	switch {
	case d.cfg.Watchdog == NoWatchdog:
		return []string{
			"no watchdog: if the guard hangs or crashes, HA-managed guests keep running after the lease expires",
		}
	case d.holderError != nil:
		return []string{"cannot start the watchdog holder process: " + d.holderError.Error()}
	case len(d.cfg.Holder) == 0:
		return []string{"the watchdog has no holder process: killing the guard would restart the watchdog timer once"}
	case d.grade() == GradeSoftware:
		return []string{"software watchdog: it detects a hung guard but not a hung kernel; use a hardware watchdog"}
	}
	return nil
}

func (d *watchdogManager) grade() string {
	switch {
	case d.device == nil:
		return GradeNone
	case isSoftware(d.device.Identity()):
		return GradeSoftware
	}
	return GradeHardware
}

// describe fills in the watchdog fields of s.
func (d *watchdogManager) describe(s *Status, p lease.Params) {
	s.Grade, s.SpreadMS = d.grade(), p.WatchdogSpread.Milliseconds()
	if d.device != nil {
		s.Watchdog, s.Identity = d.chosen.path, d.device.Identity()
		s.TimeoutS, s.WatchdogReset = p.Watchdog.Seconds(), d.device.CausedLastReboot()
	}
}

// disarm stops the watchdog permanently.
func (d *watchdogManager) disarm() error {
	if d.device == nil {
		return nil
	}
	d.stopHolder()
	err := d.device.Disarm()
	d.device = nil
	if err == nil {
		d.log.Info("watchdog disarmed")
	}
	return err
}

// close closes a watchdog that was not disarmed. It then resets the machine when it expires.
func (d *watchdogManager) close() {
	if d.device != nil {
		_ = d.device.Close()
	}
}

// holderSocket returns the path of the socket on which the holder waits to be dismissed.
func holderSocket(socket string) string { return socket + ".holder" }

// dismiss tells an earlier guard's holder to exit, and waits up to a second for it to close the watchdog, which feeds
// it. It reports whether there was a holder.
func dismiss(socket string) bool {
	d := net.Dialer{Timeout: time.Second}
	conn, err := d.DialContext(context.Background(), "unix", holderSocket(socket))
	if err != nil {
		return false
	}
	defer conn.Close()
	_ = conn.SetReadDeadline(time.Now().Add(time.Second))
	_, _ = io.Copy(io.Discard, conn)
	return true
}

// Hold runs the holder process. It keeps descriptor 3, the watchdog, open until a later guard with the same socket
// dismisses it. It ignores ordinary signals.
func Hold(socket string) error {
	device := os.NewFile(3, "watchdog")
	if _, err := device.Stat(); err != nil {
		return errors.New(
			"hold watchdog: file descriptor 3 is not an open watchdog; this command is for internal use by the guard",
		)
	}
	sys.IgnoreSignals()
	if err := sys.NeverOOM(); err != nil {
		fmt.Fprintln(os.Stderr, "hold watchdog:", err)
	}
	path := holderSocket(socket)
	_ = os.Remove(path)
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		return fmt.Errorf("hold watchdog: %w", err)
	}
	defer func() { _ = l.Close() }()
	if err := os.Chmod(path, 0o600); err != nil {
		return fmt.Errorf("hold watchdog: %w", err)
	}
	for {
		conn, err := l.AcceptUnix()
		if err != nil {
			return fmt.Errorf("hold watchdog: %w", err)
		}
		peer, err := sys.PeerOf(conn)
		if err == nil && peer.UID == 0 {
			err := device.Close()
			return errors.Join(err, conn.Close())
		}
		_ = conn.Close()
	}
}
