package guard

import (
	"context"
	"os/signal"
	"runtime"
	"syscall"

	"sauh.dev/sauh/internal/host/sys"
)

const (
	// priority is the real-time priority of the guard (the node's self-fencing daemon): above all ordinary processes,
	// but below the kernel's interrupt threads (50), on which the guard depends.
	priority = 20
	// procs bounds the threads that run Go code at once.
	procs = 2
)

// WithMachineReset returns c with a Reset that really resets this machine. Only the command `sauh guard` calls it.
//
// If an immediate reset is unavailable, the watchdog resets the machine by the deadline. reboot(2) would stop the
// watchdog, so it is used only if there is none.
func (c Config) WithMachineReset() Config {
	var err error
	if c.Reset, err = sys.OpenReset(); err == nil {
		return c
	}
	c.weaknesses = append(c.weaknesses, "the guard cannot reset this node immediately: "+err.Error())
	c.Reset = func() error { return err }
	if c.Watchdog == NoWatchdog {
		c.Reset = sys.Reboot
	}
	return c
}

// Main implements `sauh guard`. It hardens the process (locked memory, OOM protection, real-time priority) and calls
// Run. SIGTERM and SIGINT request a stop. A hardening measure that fails is only logged and shown in Status, because a
// weaker guard is better than none.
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
			cfg.weaknesses = append(cfg.weaknesses, "the guard is running without a hardening measure: "+err.Error())
			cfg.Log.Warn("the guard is running without a hardening measure", "err", err)
		}
	}
	return Run(ctx, cfg)
}
