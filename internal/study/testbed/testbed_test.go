package testbed

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/probe"
	"sauh.dev/sauh/internal/study/journal"
	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/testutil"
)

func TestOutOfOrderEchoLinesAreParsedIntoSeries(t *testing.T) {
	e := &echo{zero: 100, interval: 10}
	for _, l := range []string{
		`{"kind":"start","probe":"echo"}`,
		`{"kind":"echo","seq":1,"sent_ns":120,"recv_ns":125}`,
		`{"kind":"echo","seq":0,"sent_ns":111,"recv_ns":131}`,
		`{"kind":"lost","seq":3,"sent_ns":140}`,
		`{"kind":"lost","seq":1,"sent_ns":120}`,
		`{"kind":"echo","seq":3,"sent_ns":140,"recv_ns":9100}`,
		`{"kind":"summary"}`, `{"kind":"ec`,
	} {
		e.handleLine([]byte(l))
	}
	want := []probe.Sample{
		{Seq: 0, Sent: 11, Recv: 31}, {Seq: 1, Sent: 20, Recv: 25}, {Seq: 2, Sent: 30}, {Seq: 3, Sent: 40, Recv: 9000},
	}
	if diff := cmp.Diff(want, e.since(0)); diff != "" {
		t.Error(diff)
	}
	// An interruption that began before a period counts with its whole length.
	if got := (&Guest{echo: e}).Gaps(5000, 6000); got.Longest != 9000-25 || e.lastReply(5000) != 25 {
		t.Errorf("got %+v, and the last reply at %d", got, e.lastReply(5000))
	}
}

func TestPollOverlappingFaultWindowIsMarkedInFault(t *testing.T) {
	r := NewRecorder(journal.Host{}, t.Logf)
	r.run.Windows, r.window = []journal.Window{{From: 10, To: 20}}, &journal.Window{From: 40}
	var got []bool
	for _, p := range []journal.Poll{
		{At: 1, Took: 8, Quorate: true}, {At: 9, Took: 2}, {At: 20}, {At: 21, Took: 1}, {At: 39, Took: 2},
	} {
		r.addPoll(p)
		got = append(got, r.run.Polls[len(got)].InFault)
	}
	if all, quorate := r.Polls(); !slices.Equal(got, []bool{false, true, true, false, true}) || all != 2 ||
		quorate != 1 {
		t.Errorf("during a fault: %v; %d of %d quorate", got, quorate, all)
	}
}

func TestOnlyFrozenProcessesAndWaitingTargetsAreNotWriters(t *testing.T) {
	for name, c := range map[string]struct {
		all  []qemuProcess
		want int
	}{
		"a migration":            {[]qemuProcess{{started: 1, incoming: true}, {started: 2, incoming: true}}, 1},
		"a recovery":             {[]qemuProcess{{started: 1, frozen: true}, {started: 2}}, 1},
		"frozen":                 {[]qemuProcess{{started: 1, frozen: true}}, 0},
		"a recovery too early":   {[]qemuProcess{{started: 1}, {started: 2}}, 2},
		"also after a migration": {[]qemuProcess{{started: 1, incoming: true}, {started: 2}}, 2},
	} {
		if got := countWriters(c.all); got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}

func TestAClusterAllowsOnlyTheFaultsThatWereRequested(t *testing.T) {
	faults := []result.Fault{
		result.PowerCut, result.MajorityOff, result.CablePull, result.Hang, result.LinkCut, result.OneWay,
	}
	for name, c := range map[string]struct {
		bmcs, local string
		manual      bool
		want        []result.Fault
	}{
		"none":                {},
		"BMCs":                {bmcs: "a b c", want: faults[:2]},
		"one BMC":             {bmcs: "c", want: faults[:1]},
		"the study on a node": {bmcs: "a b c", local: "a", want: faults[:1]},
		"an operator":         {manual: true, want: faults[:5]},
	} {
		cluster := &Cluster{
			BMC: c.bmcs != "", Manual: c.manual, home: "c", local: c.local,
			members: []model.Node{{Name: "a"}, {Name: "b"}, {Name: "c"}}, bmcs: map[string]pveconf.FenceMethod{},
		}
		for node := range strings.FieldsSeq(c.bmcs) {
			cluster.bmcs[node] = pveconf.FenceMethod{}
		}
		got := slices.DeleteFunc(slices.Clone(faults), func(f result.Fault) bool {
			return cluster.Check(result.Spec{Kind: result.Quorum, Fault: f}) != nil
		})
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
		if _, err := cluster.inject(t.Context(), result.PowerCut, nil, []string{"c"}); err == nil {
			t.Errorf("%s: a fault was injected without a confirmation", name)
		}
	}
}

func TestAnImageIsRecognizedByItsContent(t *testing.T) {
	path := filepath.Join(t.TempDir(), "ubuntu.img")
	for content, want := range map[string]string{
		"QFI\xfb": "qcow2", strings.Repeat("x", 510) + "\x55\xaa": "raw", "": "", "\xfd7zXZ": "",
	} {
		testutil.Must(t, os.WriteFile(path, []byte(content), 0o600))
		if got, _, err := InspectImage(path); got != want || (err == nil) != (want != "") {
			t.Errorf("%.8q: got %q, %v", content, got, err)
		}
	}
	if _, _, err := InspectImage(t.TempDir()); err == nil {
		t.Error("a directory was accepted")
	}
}

func TestCephIsCleanWithAllOSDsAndReplicas(t *testing.T) {
	const status = `{"osdmap":{"num_in_osds":3,"num_up_osds":%d},"pgmap":{"pgs_by_state":[{"state_name":%q}]}}`
	for text, clean := range map[string]bool{
		fmt.Sprintf(status, 3, "active+clean+scrubbing"): true,
		fmt.Sprintf(status, 2, "active+clean"):           false,
		fmt.Sprintf(status, 3, "active+undersized"):      false,
	} {
		if err := cephClean([]byte(text)); (err == nil) != clean {
			t.Errorf("%s: %v", text, err)
		}
	}
}

func TestSentBytesAreFoundAmongTheCounters(t *testing.T) {
	const text = ` face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo colls carrier compressed
  eth0:     100       1    0    0    0     0          0         0      100       1    0    0    0     0       0          0
  eth1: 2000000     900    0    0    0     0          0         0     1000     800    0    0    0     0       0          0
`
	if got, err := parseSent(text, []string{"eth0", "eth1"}); err != nil || got != 1100 {
		t.Errorf("got %d, %v", got, err)
	}
	if _, err := parseSent(text, []string{"eth1", "eth2"}); err == nil {
		t.Error("a missing interface was accepted")
	}
}

func TestAwaitTimeoutIncludesLastError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		err := Await(t.Context(), "a sync", time.Minute, func(context.Context) error { return errors.New("no space") })
		if err == nil || err.Error() != "waiting for a sync: timed out after 1m0s: no space" {
			t.Errorf("got %v", err)
		}
	})
}

func TestParseStatHandlesParenthesesInProcessName(t *testing.T) {
	text := "42 (a (b) c) S 1 42 42 0 -1 4194560 100 0 0 0 7 5 0 0 20 0 1 0 1234 1000000 3 18446744073709551615 1 1 " +
		"0 0 0 0 0 0 0 0 0 0 17 1 0 0 0 0 0\n"
	got, err := parseStat([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	want := process{name: "a (b) c", ticks: 12, rss: 3 * int64(os.Getpagesize())}
	if got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	for _, bad := range []string{"", "42 (x", "42 (x) S 1 2", ")("} {
		if _, err := parseStat([]byte(bad)); err == nil {
			t.Errorf("%q was parsed as a process", bad)
		}
	}
	if own, err := readProcess(os.Getpid()); err != nil || own.shared <= 0 || own.shared >= own.rss {
		t.Errorf("this process is %+v, %v: its program is a file, and its memory is not", own, err)
	}
}

func TestFirstLoadSampleOfANodeIsSkipped(t *testing.T) {
	m := &meter{}
	n := lab.NodeStatus{PIDs: []int{os.Getpid()}}
	if _, ok := m.measure(time.Second, n); ok {
		t.Error("got a sample")
	}
	s, ok := m.measure(2*time.Second, n)
	if !ok || s.SauhBytes == 0 || s.GuestBytes != 0 || s.SauhCPU < 0 || s.SauhCPU > 64 {
		t.Errorf("got %+v, %v", s, ok)
	}
}

func TestOtherIDChangesLastDigit(t *testing.T) {
	for id, want := range map[string]string{"": "", "ab-c0": "ab-c1", "ab-c5": "ab-c0"} {
		if got := otherID(id); got != want {
			t.Errorf("otherID(%q) = %q, want %q", id, got, want)
		}
	}
}

func TestHostOfFindsOwnNodeByMACAddress(t *testing.T) {
	nics := []net.Interface{{Name: "lo"}, {HardwareAddr: net.HardwareAddr{0xbc, 0x24, 0x11, 0, 0, 0x0a}}}
	guests := []model.Guest{{VMID: 100, Node: "n1", Status: "stopped"}, {VMID: 101, Node: "n2", Status: "running"}}
	for _, c := range []struct{ key, value, want string }{
		{"net1", "virtio=BC:24:11:00:00:0A,bridge=vmbr0", "n2"},
		{"net0", "virtio=BC:24:11:00:00:0B,bridge=vmbr0", ""},
		{"description", "virtio=BC:24:11:00:00:0A", ""},
	} {
		got, err := hostOf(nics, guests, func(model.Guest) (api.GuestConfig, error) {
			return api.GuestConfig{Values: map[string]string{c.key: c.value}}, nil
		})
		if got != c.want || err != nil {
			t.Errorf("%s: %s: got %q and %v, want %q", c.key, c.value, got, err, c.want)
		}
	}
}
