package vzdump

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
)

const (
	// warnHookTimeout bounds a script whose phase runs even after the task was cancelled.
	warnHookTimeout = 2 * time.Minute
	// interruptedHookTimeout applies instead while HA waits for the guest, which it does for 30 seconds.
	interruptedHookTimeout = 5 * time.Second
)

// script runs the run's hook script with the arguments and the environment that vzdump passes.
func (r *run) script(ctx context.Context, env []string, phase string, args ...string) error {
	if r.opts.Script == "" {
		return nil
	}
	argv := slices.Concat([]string{"env", "DUMPDIR=" + r.location.Dump, "STOREID=" + r.opts.Storage}, env,
		[]string{"/bin/sh", "-c", `exec "$0" "$@"`, r.opts.Script, phase}, args)
	if err := sys.Lines(ctx, func(line string) { r.logf("%s: %s", phase, line) }, argv...); err != nil {
		return fmt.Errorf("hook script %s failed in phase %s: %w", r.opts.Script, phase, err)
	}
	return nil
}

// hook runs the hook script for a phase of the whole run.
func (r *run) hook(ctx context.Context, phase string) error { return r.script(ctx, nil, phase) }

// hook runs the hook script for a phase of one guest's backup.
func (b *guestBackup) hook(ctx context.Context, phase string) error {
	if b.kind == "" { // the guest does not exist
		return nil
	}
	env := []string{"VMTYPE=" + b.kind.Type(), "HOSTNAME=" + b.name, "TARGET=" + b.target, "LOGFILE=" + b.logFile}
	return b.script(ctx, env, phase, string(b.mode()), b.id.String())
}

func (r *run) hookOrWarn(ctx context.Context, phase string) { r.runHookOrWarn(ctx, r.hook, phase) }

func (b *guestBackup) hookOrWarn(ctx context.Context, phase string) {
	b.runHookOrWarn(ctx, b.hook, phase)
}

// runHookOrWarn runs a hook phase even if ctx is cancelled, and only logs a warning if it fails.
func (r *run) runHookOrWarn(ctx context.Context, hook func(context.Context, string) error, phase string) {
	hookCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), warnHookTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() {
		if _, byHA := errors.AsType[*guest.InterruptedError](context.Cause(ctx)); byHA {
			wait.Sleep(hookCtx, interruptedHookTimeout)
			cancel()
		}
	})()
	if err := hook(hookCtx, phase); err != nil {
		r.logf("WARN: %v", err)
	}
}
