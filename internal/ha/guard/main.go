package guard

import (
	"context"
	"os/signal"
	"runtime"
	"syscall"

	"sauh.dev/sauh/internal/host/sys"
)

const (
	// priority is the guard's real-time priority: above every ordinary process, below the
	// kernel's interrupt threads, which have 50 and which its own work depends on.
	priority = 20
	// procs bounds the threads that run Go code at once.
	procs = 2
)

// WithMachineReset returns c with a Reset that resets this very machine. Only the command `sauh guard` calls it.
//
// Where an immediate reset is not available, the watchdog does it, by the deadline: reboot(2) would stop the watchdog,
// and is therefore used only without one.
func (c Config) WithMachineReset() Config {
	var err error
	if c.Reset, err = sys.OpenReset(); err == nil {
		return c
	}
	c.weak = append(c.weak, "the guard cannot reset this node immediately: "+err.Error())
	c.Reset = func() error { return err }
	if c.Watchdog == NoWatchdog {
		c.Reset = sys.Reboot
	}
	return c
}

// Main is the command `sauh guard`: Run in a process that is made hard to disturb. SIGTERM and
// SIGINT ask it to stop. What it cannot get is logged and shown in Status, because a guard with less is better than none.
func Main(ctx context.Context, cfg Config) error {
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	runtime.GOMAXPROCS(procs)
	cfg = cfg.withDefaults()
	if cfg.Watchdog == AutoWatchdog && needsFallback(candidates(cfg.root, AutoWatchdog)) {
		if _, err := sys.Output(ctx, "modprobe", "softdog"); err != nil {
			cfg.Log.Warn("cannot load softdog as a fallback for the hardware watchdog", "err", err)
		}
	}
	for _, harden := range []func() error{
		sys.LockMemory,
		sys.NeverOOM,
		func() error { return sys.SetRealtime(priority) },
	} {
		if err := harden(); err != nil {
			cfg.weak = append(cfg.weak, "the guard is running without a hardening measure: "+err.Error())
			cfg.Log.Warn("the guard is running without a hardening measure", "err", err)
		}
	}
	return Run(ctx, cfg)
}
