package nodesystem_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/admin/nodesystem"
	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/testutil"
)

func TestPendingRebootAndOutdatedQEMUAreDetected(t *testing.T) {
	const replaced = "7f00-7f01 r-xp 00001000 fe:01 42   /usr/lib/libssl.so.3 (deleted)\n"
	const harmless = "7f00-7f01 rw-s 00000000 00:01 7   /memfd:ram (deleted)\n7f02-7f03 r--p 00000000 fe:01 8   " +
		"/usr/lib/locale/x (deleted)\n"
	for want, files := range map[string]map[string]string{
		" false": {"proc/7/comm": "sauh\n", "proc/7/maps": harmless, "proc/8/comm": "sshd\n", "proc/8/maps": replaced},
		" true":  {"proc/7/comm": "qemu-system-x86\n", "proc/7/maps": replaced},
		"ceph-osd runs a replaced /usr/lib/libssl.so.3 false": {
			"proc/7/comm": "ceph-osd\n", "proc/7/maps": replaced,
		},
		"the kernel 6.12 was installed since the last boot false":        {"boot/vmlinuz-6.12": ""},
		"the microcode 06-8f-08 was installed since the last boot false": {"lib/firmware/intel-ucode/06-8f-08": ""},
		"the kernel module zfs.ko.xz was installed since the last boot false": {
			"lib/modules/6.12/updates/dkms/zfs.ko.xz": "",
		},
		"a package has requested it false": {"run/reboot-required": ""},
	} {
		s, _ := newSystem(t, files, nil)
		if reboot, guests := s.Outdated(); fmt.Sprint(reboot, " ", guests) != want {
			t.Errorf("got %q and %t, want %q", reboot, guests, want)
		}
	}
}

func TestAnUpgradeOutlivesItsCallerAndRunsOnce(t *testing.T) {
	dir := t.TempDir()
	for name, script := range map[string]string{"dpkg": "true", "apt-get": `echo run >>` + dir + `/runs; echo unpacking
until [ -e ` + dir + `/go ]; do sleep 0.01; done
printf 'E: no space left\nE: sub-process failed'; exit 100`} {
		testutil.Must(t, os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script), 0o755))
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	s := nodesystem.New(nodesystem.Deps{Paths: agenttest.NewAgentAt(t).Opts.Paths, Root: t.TempDir()})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	if err := s.Upgrade(ctx, "job", true, func(string, ...any) { cancel() }); ctx.Err() == nil || !s.AptRunning() {
		t.Fatalf("APT stopped when its caller was cancelled: %v", err)
	}
	testutil.Must(t, os.WriteFile(dir+"/go", nil, 0o644))
	var log strings.Builder
	err := s.Upgrade(t.Context(), "job", true, func(format string, args ...any) { fmt.Fprintf(&log, format, args...) })
	if fmt.Sprint(err) != "APT has failed with status 100: E: no space left" ||
		!strings.Contains(log.String(), "sub-process failed") {
		t.Errorf("got %v after %q", err, &log)
	}
	if runs := testutil.Value(os.ReadFile(dir + "/runs"))(t); string(runs) != "run\n" {
		t.Errorf("APT has run %q", runs)
	}
}
