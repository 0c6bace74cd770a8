package sys

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"os"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// ErrWatchdogHeld means that another process has the watchdog open. The kernel allows only one.
var ErrWatchdogHeld = errors.New("held by another process")

// Watchdog is an open watchdog device: a timer outside the operating system's
// control that resets the machine unless it is fed. Opening one arms and feeds it. It is not safe for concurrent use.
type Watchdog struct {
	file     *os.File
	path     string
	identity string
	version  uint32
	timeout  time.Duration
	reset    bool
}

// watchdogInfo is struct watchdog_info of linux/watchdog.h.
type watchdogInfo struct {
	Options         uint32
	FirmwareVersion uint32
	Identity        [32]byte
}

// ipmiIdentity is the identity of ipmi_watchdog. It reports no options, although it keeps running when it is closed
// without the magic character.
const ipmiIdentity = "IPMI"

// OpenWatchdog opens and arms the device at path and sets its timeout; see TakeWatchdog and SetTimeout.
func OpenWatchdog(path string, timeout time.Duration) (*Watchdog, error) {
	w, err := TakeWatchdog(path)
	if err != nil {
		return nil, err
	}
	if err := w.SetTimeout(timeout); err != nil {
		return nil, errors.Join(err, w.Disarm())
	}
	return w, nil
}

// TakeWatchdog opens and arms the device at path, with its current timeout. It refuses a device that stops at any
// close, because the death of its holder would disarm it.
func TakeWatchdog(path string) (*Watchdog, error) {
	f, err := os.OpenFile(path, os.O_RDWR|unix.O_CLOEXEC, 0)
	if errors.Is(err, unix.EBUSY) {
		return nil, fmt.Errorf("open watchdog %s: %w: find it with `fuser -v %s`; if it is systemd, "+
			"set RuntimeWatchdogSec=off in /etc/systemd/system.conf", path, ErrWatchdogHeld, path)
	}
	if err != nil {
		return nil, fmt.Errorf("open watchdog %s: %w", path, err)
	}
	w := &Watchdog{file: f, path: path}
	if err := w.setUp(); err != nil {
		return nil, errors.Join(fmt.Errorf("set up watchdog %s: %w", path, err), w.Disarm())
	}
	return w, nil
}

// SetTimeout sets the timeout, which is counted in whole seconds, and feeds the watchdog: an IPMI watchdog starts only
// at its first feeding. The device may choose another timeout: see Timeout.
func (w *Watchdog) SetTimeout(timeout time.Duration) error {
	seconds := int32(timeout / time.Second)
	if timeout <= 0 || time.Duration(seconds)*time.Second != timeout {
		return fmt.Errorf("set up watchdog %s: its timeout %v is not a whole number of seconds", w.path, timeout)
	}
	if err := w.ioctl(unix.WDIOC_SETTIMEOUT, unsafe.Pointer(&seconds)); err != nil {
		return fmt.Errorf("set up watchdog %s: WDIOC_SETTIMEOUT to %v: %w", w.path, timeout, err)
	}
	if err := w.ioctl(unix.WDIOC_GETTIMEOUT, unsafe.Pointer(&seconds)); err != nil {
		return fmt.Errorf("set up watchdog %s: WDIOC_GETTIMEOUT: %w", w.path, err)
	}
	w.timeout = time.Duration(seconds) * time.Second
	return w.Feed()
}

func (w *Watchdog) setUp() error {
	var info watchdogInfo
	if err := w.ioctl(unix.WDIOC_GETSUPPORT, unsafe.Pointer(&info)); err != nil {
		return fmt.Errorf("WDIOC_GETSUPPORT: %w", err)
	}
	w.identity, w.version = string(bytes.TrimRight(info.Identity[:], "\x00")), info.FirmwareVersion
	if info.Options&unix.WDIOF_MAGICCLOSE == 0 && w.identity != ipmiIdentity {
		return fmt.Errorf("%q does not support magic close and stops when its holder exits, so it cannot be used for "+
			"fencing: use another watchdog device", w.identity)
	}
	var status int32 // not every driver supports it
	if err := w.ioctl(unix.WDIOC_GETBOOTSTATUS, unsafe.Pointer(&status)); err == nil {
		w.reset = status > 0 && status&unix.WDIOF_CARDRESET != 0
	}
	return nil
}

// CausedLastReboot reports whether the device says that it reset the machine (WDIOF_CARDRESET). false is inconclusive:
// softdog and many other drivers do not record it.
func (w *Watchdog) CausedLastReboot() bool { return w.reset }

// Identity returns the driver's name for the device.
func (w *Watchdog) Identity() string { return w.identity }

// Version returns the firmware version that the driver reports.
func (w *Watchdog) Version() uint32 { return w.version }

// Timeout returns the time from the last Feed to the reset, as the device reports it.
func (w *Watchdog) Timeout() time.Duration { return w.timeout }

// File returns the open device, for a child process that is to keep it open.
func (w *Watchdog) File() *os.File { return w.file }

// Feed restarts the countdown.
func (w *Watchdog) Feed() error {
	var unused int32 // WDIOC_KEEPALIVE is encoded as if it returned an int
	if err := w.ioctl(unix.WDIOC_KEEPALIVE, unsafe.Pointer(&unused)); err != nil {
		return fmt.Errorf("feed watchdog %s: %w", w.path, err)
	}
	return nil
}

// Disarm stops the watchdog by writing the magic character 'V' and closing it. It stays armed if another process shares
// the open file, or if the driver has nowayout set.
func (w *Watchdog) Disarm() error {
	_, err := w.file.WriteString("V")
	if err := errors.Join(err, w.file.Close()); err != nil {
		return fmt.Errorf("disarm watchdog %s: %w", w.path, err)
	}
	return nil
}

// Close closes the watchdog without stopping it. Linux feeds it once more when the last descriptor is closed.
func (w *Watchdog) Close() error {
	if err := w.file.Close(); err != nil {
		return fmt.Errorf("close watchdog %s: %w", w.path, err)
	}
	return nil
}

func (w *Watchdog) ioctl(request uint, arg unsafe.Pointer) error {
	raw, err := w.file.SyscallConn()
	if err != nil {
		return err
	}
	if uint64(request) > math.MaxUint32 {
		return unix.EINVAL
	}
	var errno unix.Errno
	err = raw.Control(func(fd uintptr) {
		_, _, errno = unix.Syscall(unix.SYS_IOCTL, fd, uintptr(request), uintptr(arg))
	})
	if err != nil {
		return err
	}
	if errno != 0 {
		return errno
	}
	return nil
}
