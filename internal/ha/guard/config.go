package guard

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
)

// Defaults and special values for Config.
const (
	DefaultSocket     = "/run/sauh/guard.sock"
	DefaultCgroupRoot = "/sys/fs/cgroup"
	// AutoWatchdog in place of a path selects the best of the machine's devices.
	AutoWatchdog = "auto"
	// NoWatchdog in place of a path runs the guard without one.
	NoWatchdog = "none"
)

// GuestsDir returns the directory that holds one cgroup per guest, named by the guest's ID.
func GuestsDir(cgroupRoot string) string { return filepath.Join(cgroupRoot, "sauh", "guests") }

// Config configures the guard (the node's self-fencing daemon).
type Config struct {
	// Socket is the path of the unix socket; only root may use it.
	Socket string
	// Watchdog is the path of the device, AutoWatchdog or NoWatchdog.
	Watchdog string
	// CgroupRoot is where cgroup v2 is mounted. Only cgroups below GuestsDir(CgroupRoot) can be registered with the
	// guard.
	CgroupRoot string
	// Params fixes the timings, for tests. With the zero value the guard follows the HA profile that the agent names.
	Params lease.Params
	// Holder is the command line of a process that calls Hold with Socket. That process keeps the watchdog open:
	// otherwise the guard's death would close the device, which restarts its timer. If Holder is empty, Status reports
	// a weakness.
	Holder []string
	// Reset resets the machine. It has no default, so that a test cannot reset its host by accident; see
	// WithMachineReset.
	Reset func() error
	Log   *slog.Logger

	weaknesses []string // hardening measures that failed
	now        func() time.Duration
	open       func(path string) (watchdog, error)
	root       string // contains dev and sys

	openBlocker    func(cgroupRoot string) (blocker, error)
	dropUnresolved func() error
	mute           func(muted map[string]bool) error
}

// watchdog is what the guard needs of sys.Watchdog.
type watchdog interface {
	Feed() error
	SetTimeout(time.Duration) error
	Timeout() time.Duration
	Version() uint32
	Identity() string
	CausedLastReboot() bool
	File() *os.File
	Disarm() error
	Close() error
}

func openDevice(path string) (watchdog, error) {
	w, err := sys.TakeWatchdog(path)
	if err != nil {
		return nil, err // not w, which would be a non-nil interface holding a nil pointer
	}
	return w, nil
}

// withDefaults fills in the unset fields.
func (c Config) withDefaults() Config {
	set := func(s *string, value string) {
		if *s == "" {
			*s = value
		}
	}
	set(&c.Socket, DefaultSocket)
	set(&c.Watchdog, AutoWatchdog)
	set(&c.root, "/")
	set(&c.CgroupRoot, DefaultCgroupRoot)
	if c.Log == nil {
		c.Log = slog.New(slog.NewTextHandler(os.Stderr, nil))
	}
	if c.now == nil {
		c.now = sys.BootTime
	}
	if c.open == nil {
		c.open = openDevice
	}
	if c.openBlocker == nil {
		c.openBlocker = openBlocker
	}
	if c.dropUnresolved == nil {
		c.dropUnresolved = network.DropUnresolved
	}
	if c.mute == nil {
		c.mute = network.MuteContainers
	}
	return c
}

func (c Config) validate() error {
	if c.Reset == nil {
		return errors.New("run guard: no reset method is configured")
	}
	if err := c.Params.Validate(); err != nil && c.Params != (lease.Params{}) {
		return err
	}
	if _, err := os.Stat(filepath.Join(c.CgroupRoot, "cgroup.procs")); err != nil {
		return model.Invalidf("cgroup-root",
			"%s is not a cgroup v2 hierarchy: mount one with `mount -t cgroup2 none %s`", c.CgroupRoot, c.CgroupRoot)
	}
	return nil
}
