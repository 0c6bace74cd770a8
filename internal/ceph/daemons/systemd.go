package daemons

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/host/sys"
)

// systemd runs daemons in the units that Ceph's packages install. The agent (Sauh's per-node daemon) starts each unit
// once per boot, and systemd restarts it from then on.
type systemd struct{ units string } // the directory of units that last until the next boot

func (d Daemon) unit() string { return fmt.Sprintf("ceph-%s@%s.service", d.Kind, d.ID) }

// property returns "" if systemd does not respond.
func (systemd) property(ctx context.Context, d Daemon, name string) string {
	out, _ := sys.Output(ctx, "systemctl", "show", "--property", name, "--value", d.unit())
	return strings.TrimSpace(string(out))
}

func (s systemd) running(ctx context.Context, d Daemon) bool {
	_, err := sys.Output(ctx, "systemctl", "is-active", d.unit())
	return err == nil
}

func (s systemd) pid(ctx context.Context, d Daemon) int {
	pid, _ := strconv.Atoi(s.property(ctx, d, "MainPID")) // 0 if there is no output
	return pid
}

func (s systemd) hold(ctx context.Context, d Daemon) Hold {
	switch s.property(ctx, d, "ActiveState") {
	case "inactive": // with Restart=always, only a request leaves a started unit in this state
		if s.enabled(d) {
			return Stopped
		}
		return NotHeld
	case "failed":
		switch s.property(ctx, d, "Result") {
		case "exit-code", "resources":
			// It could not start, for example because its address or disk is not there yet. It has not joined the
			// cluster, so further attempts delay no writes.
			return NotHeld
		case "timeout": // it was killed because it did not stop in time
			return Stopped
		}
		return Crashed
	}
	return Restarting
}

// enabled reports whether d was started since the boot, and not stopped by Sauh since.
func (s systemd) enabled(d Daemon) bool {
	_, err := os.Lstat(filepath.Join(s.units, "ceph-"+d.Kind+".target.wants", d.unit()))
	return err == nil
}

func (s systemd) start(ctx context.Context, d Daemon) error {
	if err := s.configure(ctx); err != nil {
		return err
	}
	_, _ = sys.Output(ctx, "systemctl", "reset-failed", d.unit()) // fails for a unit that is not loaded
	if _, err := sys.Output(ctx, "systemctl", "start", d.unit()); err != nil || s.enabled(d) {
		return err
	}
	// This lets `systemctl start ceph.target` undo `systemctl stop ceph.target`. It comes last, because an enabled unit
	// that is inactive counts as stopped.
	_, err := sys.Output(ctx, "systemctl", "enable", "--runtime", d.unit())
	return err
}

func (s systemd) stop(ctx context.Context, d Daemon) error {
	if s.enabled(d) { // or starting any other daemon would start this one through ceph.target
		if _, err := sys.Output(ctx, "systemctl", "disable", "--runtime", d.unit()); err != nil {
			return err
		}
	}
	_, err := sys.Output(ctx, "systemctl", "stop", d.unit())
	_, _ = sys.Output(ctx, "systemctl", "reset-failed", d.unit()) // a later daemon may get the same name
	return err
}

// dropIn returns what Sauh adds to the unit of a kind of daemon.
func dropIn(kind string) string {
	// Daemons also exit with status 0 on their own, such as an OSD that was marked down too often.
	text := "[Service]\nRestart=always\n"
	switch kind {
	case "mgr":
		text += "Environment=PYTHONPATH=" + Daemon{kind, "%i"}.pythonPath(lib) + "\n"
	case "osd":
		// Devices belong to root after each boot. At shutdown, an OSD reports to a monitor that it is stopping.
		text += "ExecStartPre=+/bin/chown " + user + ":" + user + " " + filepath.Join(lib, "osd", "ceph-%i", "block") +
			"\n\n[Unit]\nAfter=ceph-mon.target\n"
	}
	return text
}

// configure installs the drop-ins that are missing or outdated.
func (s systemd) configure(ctx context.Context) error {
	var written []string
	for _, kind := range []string{"mon", "mgr", "osd"} {
		file := filepath.Join(s.units, "ceph-"+kind+"@.service.d", "sauh.conf")
		if old, _ := os.ReadFile(file); string(old) == dropIn(kind) {
			continue
		}
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(file, []byte(dropIn(kind)), 0o644); err != nil {
			return err
		}
		written = append(written, file)
	}
	if written == nil {
		return nil
	}
	_, err := sys.Output(ctx, "systemctl", "daemon-reload")
	if err != nil { // the next start must reload again
		err = errors.Join(err, os.Remove(written[0]))
	}
	return err
}
