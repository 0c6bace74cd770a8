package daemons

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// systemctl reports the properties in $ActiveState and $Result, and logs the commands that change something.
const systemctl = `#!/bin/sh
case $1 in
is-active) [ "$ActiveState" = active ] ;;
show) printenv "$3" ;;
*) echo "$*" >>"$UNITS/log" ;;
esac
`

func TestSystemdDecidesWhichDaemonsStayDown(t *testing.T) {
	for _, c := range []struct {
		name, state, result       string
		enabled                   bool
		started, stopped, problem bool
	}{
		{name: "after a boot", state: "inactive", started: true},
		{name: "systemctl stop", state: "inactive", enabled: true, stopped: true},
		{name: "waiting for its restart", state: "activating", enabled: true},
		{name: "dying disk", state: "failed", result: "signal", enabled: true, problem: true},
		{name: "flapping", state: "failed", result: "start-limit-hit", enabled: true, problem: true},
		{name: "address not configured yet", state: "failed", result: "exit-code", enabled: true, started: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			units := t.TempDir()
			files := map[string]string{"systemctl": systemctl}
			if c.enabled {
				files["ceph-osd.target.wants/ceph-osd@0.service"] = ""
			}
			for name, text := range files {
				_ = os.MkdirAll(filepath.Dir(filepath.Join(units, name)), 0o755) // the write reports a failure
				if err := os.WriteFile(filepath.Join(units, name), []byte(text), 0o755); err != nil {
					t.Fatal(err)
				}
			}
			t.Setenv("PATH", units+":"+os.Getenv("PATH"))
			t.Setenv("UNITS", units)
			t.Setenv("ActiveState", c.state)
			t.Setenv("Result", c.result)
			logged := func(command string) bool {
				log, _ := os.ReadFile(filepath.Join(units, "log")) // missing until the first command
				return strings.Contains(string(log), command+" ceph-osd@0.service")
			}
			k, _ := newSupervisor(t, "osd.0")
			k.service = systemd{units}
			k.Ensure(t.Context())
			s := k.States(t.Context())[0]
			problem := strings.Contains(s.Problem, "sauh ceph start osd.0 --node n1")
			if logged("start") != c.started || s.Stopped != c.stopped || problem != c.problem {
				t.Errorf("started: %v, state: %+v", logged("start"), s)
			}
			k.ask = func(context.Context, ...string) ([]byte, error) {
				return []byte(`{"osds":[{"osd":0,"up":1}]}`), nil
			}
			if err := k.awaitReady(t.Context(), s.Daemon); (err != nil) != c.problem {
				t.Errorf("waiting for it: %v", err)
			}
			err := k.start(t.Context(), s.Daemon)
			if err != nil || !logged("reset-failed") || !logged("start") || logged("enable --runtime") == c.enabled {
				t.Errorf("an explicit start did not reset, start and enable the unit: %v", err)
			}
			dropIn, _ := os.ReadFile(filepath.Join(units, "ceph-osd@.service.d", "sauh.conf"))
			if !strings.Contains(string(dropIn),
				"ExecStartPre=+/bin/chown ceph:ceph /var/lib/ceph/osd/ceph-%i/block\n") {
				t.Errorf("the OSD does not get its disk: %q", dropIn)
			}
			if err := k.stop(t.Context(), s.Daemon); err != nil || logged("disable --runtime") != c.enabled {
				t.Errorf("a stopped unit stays enabled: %v", err)
			}
		})
	}
}
