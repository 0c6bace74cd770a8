package apitest

import (
	"context"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

type powerRole struct{ f *Fake }

// began notes what was asked, with what is not as usual, and makes the task.
func (r powerRole) began(ctx context.Context, method, typ string, id model.VMID, q api.PowerRequest) (string, error) {
	if err := r.f.exists(id); err != nil {
		return "", err
	}
	var how strings.Builder
	if q.Timeout != 0 {
		how.WriteString(" " + q.Timeout.String())
	}
	for _, f := range []struct {
		word string
		set  bool
	}{{" force", q.Force}, {" overrule", q.Overrule}, {" skiplock", q.SkipLock}, {" debug", q.Debug}} {
		if f.set {
			how.WriteString(f.word)
		}
	}
	err := r.f.call("Power."+method, "%d%s", id, how.String())
	return r.f.task(ctx, typ, id, false), err
}

func (r powerRole) Start(ctx context.Context, id model.VMID, q api.PowerRequest) (string, error) {
	return r.began(ctx, "Start", "qmstart", id, q)
}

func (r powerRole) Shutdown(ctx context.Context, id model.VMID, q api.PowerRequest) (string, error) {
	return r.began(ctx, "Shutdown", "qmshutdown", id, q)
}

func (r powerRole) Stop(ctx context.Context, id model.VMID, q api.PowerRequest) (string, error) {
	return r.began(ctx, "Stop", "qmstop", id, q)
}

func (r powerRole) Reboot(ctx context.Context, id model.VMID, q api.PowerRequest) (string, error) {
	return r.began(ctx, "Reboot", "qmreboot", id, q)
}

func (r powerRole) Reset(ctx context.Context, id model.VMID, q api.PowerRequest) (string, error) {
	return r.began(ctx, "Reset", "qmreset", id, q)
}

func (r powerRole) Suspend(ctx context.Context, id model.VMID, q api.PowerRequest) (string, error) {
	return r.began(ctx, "Suspend", "qmsuspend", id, q)
}

func (r powerRole) Resume(ctx context.Context, id model.VMID, q api.PowerRequest) (string, error) {
	return r.began(ctx, "Resume", "qmresume", id, q)
}

type monitorRole struct{ f *Fake }

func (r monitorRole) SendKeys(_ context.Context, id model.VMID, keys []string) error {
	return r.f.call("Monitor.SendKeys", "%d %s", id, strings.Join(keys, " "))
}

func (r monitorRole) CommandLine(_ context.Context, id model.VMID, snapshot string) ([]string, error) {
	argv := []string{"qemu-system-x86_64", "-name", "guest=it's web", "-nodefaults", "-m", "512"}
	return argv, r.f.call("Monitor.CommandLine", "%d %s", id, snapshot)
}

func (r monitorRole) Screenshot(context.Context, model.VMID) ([]byte, error) {
	return []byte("\x89PNG\r\n"), r.f.fail("Monitor.Screenshot")
}

func (r monitorRole) Monitor(_ context.Context, id model.VMID, line string) (string, error) {
	said := "VM status: running\r\n"
	if line == "info statuss" {
		said = "unknown command: 'info statuss'\r\n"
	}
	return said, r.f.call("Monitor.Monitor", "%d %s", id, line)
}
