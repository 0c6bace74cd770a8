package vzdump

import (
	"context"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/host/sys"
)

// warnHookTimeout bounds a script whose phase runs even after the task was cancelled.
const warnHookTimeout = 2 * time.Minute

// script runs the run's hook script with the arguments and the environment that vzdump passes.
func (r *run) script(ctx context.Context, env []string, phase string, args ...string) error {
	if r.o.Script == "" {
		return nil
	}
	argv := slices.Concat([]string{"env", "DUMPDIR=" + r.at.Dump, "STOREID=" + r.o.Storage}, env,
		[]string{"/bin/sh", "-c", `exec "$0" "$@"`, r.o.Script, phase}, args)
	if err := sys.Lines(ctx, func(line string) { r.logf("%s: %s", phase, line) }, argv...); err != nil {
		return fmt.Errorf("hook script %s failed in phase %s: %w", r.o.Script, phase, err)
	}
	return nil
}

// hook runs a phase of the whole run.
func (r *run) hook(ctx context.Context, phase string) error { return r.script(ctx, nil, phase) }

// hook runs a phase of one guest's backup.
func (b *guestBackup) hook(ctx context.Context, phase string) error {
	env := []string{"VMTYPE=" + b.conf.Kind().Type(), "HOSTNAME=" + b.conf.Name(), "TARGET=" + b.target}
	return b.script(ctx, env, phase, string(b.o.Mode), b.id.String())
}

func (r *run) hookOrWarn(ctx context.Context, phase string) { r.orWarn(ctx, r.hook, phase) }

func (b *guestBackup) hookOrWarn(ctx context.Context, phase string) { b.orWarn(ctx, b.hook, phase) }

// orWarn runs a phase whose failure changes nothing.
func (r *run) orWarn(ctx context.Context, hook func(context.Context, string) error, phase string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), warnHookTimeout)
	defer cancel()
	if err := hook(ctx, phase); err != nil {
		r.logf("WARN: %v", err)
	}
}
