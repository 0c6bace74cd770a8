package ceph

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/host/sys"
)

func shared(small bool) []byte {
	net := netip.MustParsePrefix("10.0.2.0/24")
	return []byte(Shared{FSID: "f5", Public: net, Private: net, Size: 3, MinSize: 2, Small: small}.Text())
}

func TestSetMonsChangesOnlyMonitors(t *testing.T) {
	conf := shared(false)
	next := SetMons(conf, []string{"10.0.2.1", "10.0.2.2"})
	if diff := cmp.Diff([]string{"10.0.2.1", "10.0.2.2"}, Mons(next)); diff != "" || len(Mons(conf)) != 0 {
		t.Errorf("a new one has %q; (-want +got):\n%s", Mons(conf), diff)
	}
	if back := SetMons(next, nil); string(back) != string(conf) {
		t.Errorf("changed and put back (-want +got):\n%s", cmp.Diff(string(conf), string(back)))
	}
	if net, err := PublicNetwork(next); err != nil || net.String() != "10.0.2.0/24" || FSID(next) != "f5" {
		t.Errorf("network %s, id %q: %v", net, FSID(next), err)
	}
}

func TestEveryTuningOptionHasReason(t *testing.T) {
	before := ""
	for line := range strings.Lines(string(shared(false))) {
		name, _, _ := strings.Cut(line, " = ")
		for _, o := range timings() {
			if o.name == name && before != "# "+o.why+"\n" {
				t.Errorf("%s follows %q", name, before)
			}
		}
		before = line
	}
}

func TestOnlySmallClustersLimitMemory(t *testing.T) {
	for small, want := range map[bool]bool{true: true, false: false} {
		if got := strings.Contains(string(shared(small)), "bluestore_cache_size"); got != want {
			t.Errorf("small %v: %v", small, got)
		}
	}
}

func TestForeignConfigurationIsDetected(t *testing.T) {
	if !IsShared(SetMons(shared(true), []string{"10.0.2.1"})) || IsShared([]byte("[global]\nfsid = x\n")) {
		t.Error("IsShared does not distinguish a shared configuration from a foreign one")
	}
}

func TestCephErrorsAreExplained(t *testing.T) {
	for text, want := range map[string]string{
		"ceph osd pool rm x: exit status 2: Error ENOENT: " +
			"unrecognized pool 'x'\n": "unrecognized pool 'x'",
		"ceph status: exit status 1: [errno 13] RADOS permission denied (error connecting)": "Ceph rejected " +
			"the key in /etc/ceph/ceph.client.admin.keyring: it belongs to another cluster or lacks the required " +
			"capabilities",
		"ceph status: exit status 1: [errno 110] RADOS timed out (error connecting to the " +
			"cluster)": ErrUnresponsive.Error(),
		"ceph status: exit status 1: [errno 2] RADOS object not found (error connecting)": "the Ceph admin " +
			"keyring is missing: copy /etc/ceph/ceph.client.admin.keyring from a Ceph node",
		"ceph config-key get x: exit status 2: Error ENOENT:": "ENOENT",
		"ceph status: exit status 9: what nobody has seen": "ceph status: " +
			"exit status 9: what nobody has seen",
	} {
		if got := userError(errors.New(text)); got.Error() != want {
			t.Errorf("%q gives %q, want %q", text, got, want)
		}
	}
	if userError(nil) != nil || !errors.Is(userError(context.DeadlineExceeded), ErrUnresponsive) ||
		!strings.Contains(userError(sys.ErrNoProgram).Error(), "sauh ceph install") {
		t.Error("invalid output is parsed wrongly")
	}
}

func TestUpgradeReplacesOldTimeoutsUnlessCustomized(t *testing.T) {
	const released = "[global]\nosd_mon_report_interval = 1\nmon_client_ping_timeout = 3\nobjecter_timeout = 3\n"
	upgraded := Upgrade([]byte(released + "# bluestore_deferred_batch_ops = 8\n"))
	for _, name := range []string{
		"mon_client_ping_timeout", "mon_client_ping_interval", "objecter_timeout", "objecter_tick_interval",
		"osd_beacon_report_interval", "bluestore_prefer_deferred_size_hdd", "bluestore_deferred_batch_ops",
	} {
		if got, want := value(upgraded, name), value(shared(false), name); got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
	const deferred = "bluestore prefer deferred size hdd = 65536\nbluestore_deferred_batch_ops_hdd = 64\n"
	for _, conf := range []string{
		string(upgraded), string(shared(false)), "[global]\nmon_client_ping_timeout = 30\n" + deferred,
		released + deferred +
			"mon client ping interval = 2\nobjecter-tick-interval = 1\n[osd]\nosd beacon report interval = 60\n",
	} {
		if diff := cmp.Diff(conf, string(Upgrade([]byte(conf)))); diff != "" {
			t.Errorf("(-want +got):\n%s", diff)
		}
	}
}
