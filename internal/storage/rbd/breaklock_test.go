package rbd_test

import (
	"encoding/json"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/rados"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func TestOnlyTheLockOfAFencedNodeIsBroken(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	d := open(t, cfg)
	volume := testutil.Value(d.Allocate(t.Context(), storage.Allocation{VMID: 100, Size: units.MiB}))(t)
	g := asGuest(t, cfg, volume.ID)
	do, _ := g.session("vm-100-disk-0")
	do("write -P 1 0 1k")
	locks := func() (all []struct{ Address string }) {
		text := output(t, "rbd", "-c", cfg.Conf, "--format", "json", "lock", "ls", g.spec("vm-100-disk-0"))
		testutil.Must(t, json.Unmarshal([]byte(text), &all))
		return all
	}
	testutil.Must(t, d.BreakLock(t.Context(), volume.ID, func() []string { return []string{"192.0.2.1"} }))
	held := locks()
	if len(held) != 1 {
		t.Fatalf("the locks are %v", held)
	}
	host, _, _ := strings.Cut(held[0].Address, ":")
	for range 2 {
		testutil.Must(t, d.BreakLock(t.Context(), volume.ID, func() []string { return []string{host} }))
	}
	blocklist := output(t, "ceph", "-c", cfg.Conf, "osd", "blocklist", "ls")
	if len(locks()) != 0 || !strings.Contains(blocklist, held[0].Address) {
		t.Errorf("the locks are %v, and the blocklist is\n%s", locks(), blocklist)
	}
}

// Callers fall back to the ceph program, so no other test would notice a fast path that never works.
func TestRadosFastPathMatchesCephCLI(t *testing.T) {
	t.Parallel()
	ceph := []string{"ceph", "--format", "json", "--connect-timeout", "60", "--id", "admin", "--conf", plain(t).Conf}
	both := func(command, want string, present bool) {
		t.Helper()
		argv := append(ceph[:len(ceph):len(ceph)], strings.Fields(command)...)
		short, ok := rados.Try(t.Context(), argv...)
		long := output(t, argv...)
		if !ok || strings.Contains(string(short), want) != present || strings.Contains(long, want) != present {
			t.Errorf("%s: the shortcut returned %v and %s; the program printed %s", command, ok, short, long)
		}
	}
	change := func(command string) {
		t.Helper()
		if _, ok := rados.Try(t.Context(), append(ceph[:len(ceph):len(ceph)], strings.Fields(command)...)...); !ok {
			t.Errorf("%s failed", command)
		}
	}
	both("osd dump", `"public_addr":`, true)
	both("auth get-or-create client.shortcut", `"entity":"client.shortcut"`, true)
	change("osd blocklist add 192.0.2.7 315360000")
	both("osd blocklist ls", "192.0.2.7:0/0", true)
	change("osd blocklist rm 192.0.2.7:0/0")
	both("osd blocklist ls", "192.0.2.7:0/0", false)
	change("osd down 99")
}
