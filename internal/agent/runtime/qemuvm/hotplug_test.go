package qemuvm_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
	"sauh.dev/sauh/internal/vm/qmp"
	"sauh.dev/sauh/internal/vm/qmp/qmptest"
)

func TestDiskHotplugAndUnplug(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	const conf = "memory: 16\nkvm: 0\nargs: -device virtio-rng-pci,id=virtio2,addr=0x1a\n"
	p := n.BootVM(conf)
	key := model.GuestConfigKey("n1", 100)

	testutil.Must(t, n.Set("", "", "virtio1", "nas:0.25"))
	if got, want := n.Get(key), conf+"virtio1: nas:100/vm-100-disk-0.qcow2,size=256M\n"; got != want {
		t.Errorf("the file is\n%s\nwant\n%s", got, want)
	}
	if _, exists := p.Spec().Disk("virtio1"); !exists {
		t.Error("the VM does not have the disk")
	}
	testutil.Must(t, n.Set("", "", "virtio1", "nas:100/vm-100-disk-0.qcow2,discard=on,size=256M"))
	if d, _ := p.Spec().Disk("virtio1"); !d.Discard {
		t.Errorf("the disk is %+v", d)
	}

	before := n.Get(key)
	var refusal *qmp.Error
	if err := n.Set("", "", "virtio2", "nas:0.25"); !errors.As(err, &refusal) ||
		!strings.Contains(fmt.Sprint(err), "virtio2 is unchanged") {
		t.Errorf("a change that QEMU refuses: %v", err)
	}
	if got := n.Volumes("nas"); n.Get(key) != before || len(got) != 1 {
		t.Errorf("the refusal left %v and\n%s", got, n.Get(key))
	}

	testutil.Must(t, n.Set("", "", "hotplug", "network"))
	testutil.Must(t, n.Set("", "virtio1"))
	if got := n.Get(key); !strings.HasSuffix(got, "\n[PENDING]\ndelete: virtio1\n") {
		t.Errorf("without hotplug=disk, got\n%s", got)
	}
	qmptest.Eject(t, p.Spec().SpareSocket())
	testutil.Must(t, n.Edit(api.GuestEdit{Set: map[string]string{"hotplug": "disk"}, Delete: []string{"virtio1"}}))
	if got, want := n.Get(key), conf+"unused0: nas:100/vm-100-disk-0.qcow2\nhotplug: disk\n"; !sameLines(got, want) {
		t.Errorf("the file is\n%s\nwant\n%s", got, want)
	}
	testutil.Must(t, n.Set("", "", "virtio1", "nas:100/vm-100-disk-0.qcow2"))
	if got, want := n.Get(key), conf+"hotplug: disk\nvirtio1: nas:100/vm-100-disk-0.qcow2,size=256M\n"; !sameLines(got,
		want) {
		t.Errorf("after reattaching, got\n%s\nwant\n%s", got, want)
	}
}

// A guest may release a disk after the request has timed out.
func TestLateDiskUnplugUpdatesConfiguration(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	const conf = "memory: 16\nkvm: 0\n"
	volume := n.Allocate("nas", 100)
	p := n.BootVM(conf + "virtio0: " + n.Allocate("nas", 100) + "\nvirtio1: " + volume + "\n")
	key := model.GuestConfigKey("n1", 100)
	n.Put(key, n.Get(key)+"\n[PENDING]\ndelete: !virtio1\n")
	testutil.Must(t, p.Execute(t.Context(), "device_del", map[string]string{"id": "virtio1"}, nil))
	qmptest.Eject(t, p.Spec().SpareSocket())
	testutil.Eventually(t, "the configuration reflects the unplug", func() bool {
		return !strings.Contains(n.Get(key), "virtio1") && len(n.Volumes("nas")) == 1
	})
}

func sameLines(a, b string) bool {
	lines := func(s string) []string { return slices.Sorted(strings.Lines(s)) }
	return slices.Equal(lines(a), lines(b))
}

func TestCPUAndMemoryHotplug(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	const sizes = "cores: 2\nhotplug: cpu,memory\nkvm: 0\nnuma: 1\n"
	p := n.BootVM(sizes + "memory: 1024\nvcpus: 1\n")
	key := model.GuestConfigKey("n1", 100)

	testutil.Must(t, n.Set("", "vcpus", "memory", "2048"))
	if got, want := n.Get(key), sizes+"memory: 2048\n"; got != want {
		t.Errorf("after growing, the file is\n%s\nwant\n%s", got, want)
	}
	if s := p.Spec(); s.CPUs() != 2 || s.MemoryMiB != 2048 {
		t.Errorf("the VM has %d vCPUs and %d MiB", s.CPUs(), s.MemoryMiB)
	}
	for set, want := range map[[2]string]string{
		{"vcpus", "3"}: "exceed the maximum of 2", {"memory", "1100"}: "use 1024 or 1536",
	} {
		if err := n.Set("", "", set[0], set[1]); !errors.Is(err, model.ErrInvalid) ||
			!strings.Contains(err.Error(), want) {
			t.Errorf("%v: %v", set, err)
		}
	}
	n.Member.Memory.Total = func() (int64, int64, error) { return 4 << 30, 4 << 30, nil }
	other := agenttest.RunningSpec()
	other.VMID, other.MemoryMiB = 101, 2048 // together more than the node has
	n.AddRunningVM(other)
	if err := n.Set("", "", "memory", "4096"); err == nil ||
		!strings.Contains(err.Error(), "memory is unchanged: n1 has 1024 MiB free") {
		t.Errorf("more than the node has: %v", err)
	}
	if got, want := n.Get(key), sizes+"memory: 2048\n"; got != want {
		t.Errorf("the refused changes left\n%s", got)
	}

	// The guest releases one DIMM and keeps the next. The configuration shows the remaining memory.
	testutil.Must(t, p.Execute(t.Context(), "device_del", map[string]string{"id": "dimm1"}, nil))
	qmptest.Eject(t, p.Spec().SpareSocket())
	testutil.Eventually(t, "the configuration matches the VM", func() bool {
		return strings.Contains(n.Get(key), "memory: 1536\n")
	})
	testutil.Must(t, n.Set("", "", "vcpus", "1", "memory", "1024"))
	if got, want := n.Get(key), sizes+"memory: 1024\nvcpus: 1\n"; !sameLines(got, want) {
		t.Errorf("after shrinking, the file is\n%s\nwant\n%s", got, want)
	}
}

func TestUnsupportedHotplugStaysPendingWithReason(t *testing.T) {
	n := agenttest.NewNode(t)
	n.BootVM("cores: 2\nkvm: 0\nmemory: 64\nvcpus: 1\n")
	testutil.Must(t, n.Set("", "vcpus", "memory", "128", "balloon", "0", "hotplug", "cpu"))
	c, err := n.Member.Backend.Guests.Config(t.Context(), 100)
	testutil.Must(t, err)
	for key, want := range map[string]string{
		"vcpus": "cpu hotplug was not enabled", "memory": "memory hotplug was not enabled",
		"balloon": "the balloon device can be added or removed only at start",
		"hotplug": "CPU and memory hotplug can be enabled or disabled only at start",
	} {
		i := slices.IndexFunc(c.Rows, func(r pending.Row) bool { return r.Key == key })
		if i < 0 || !c.Rows[i].IsPending() || !strings.Contains(c.Rows[i].Why, want) {
			t.Errorf("%s: %+v", key, c.Rows)
		}
	}
}

func TestCPULimitsChangeWhileRunning(t *testing.T) {
	n := agenttest.NewNode(t)
	const conf = "cpulimit: 1\nmemory: 48\n"
	key, group := model.GuestConfigKey("n1", 100), n.Paths.CgroupOf("100")
	n.Put(key, conf)
	runs := agenttest.RunningSpec()
	runs.CPULimit = 1
	n.AddRunningVM(runs)
	p := qemuvm.Of(n.Member.Processes.Get(100))

	testutil.Must(t, n.Set("", "", "cpulimit", "2.5"))
	if got := n.Get(key); !strings.HasSuffix(got, "[PENDING]\ncpulimit: 2.5\n") || p.Spec().CPULimit != 1 {
		t.Errorf("without the cpu controller the CPU limit is %v, and the file is\n%s", p.Spec().CPULimit, got)
	}
	testutil.Must(t, os.MkdirAll(group, 0o700))
	for file, was := range map[string]string{"cpu.max": "100000 100000\n", "cpu.weight": "100\n"} {
		testutil.Must(t, os.WriteFile(filepath.Join(group, file), []byte(was), 0o600))
	}
	testutil.Must(t, n.Set("", "", "cpulimit", "2.5", "cpuunits", "300"))
	if got, want := n.Get(key), "cpulimit: 2.5\nmemory: 48\ncpuunits: 300\n"; !sameLines(got, want) {
		t.Errorf("the file is\n%s\nwant\n%s", got, want)
	}
	for file, want := range map[string]string{"cpu.max": "250000 100000", "cpu.weight": "300"} {
		if got := string(testutil.Value(os.ReadFile(filepath.Join(group, file)))(t)); got != want {
			t.Errorf("%s contains %q, want %q", file, got, want)
		}
	}
	if s := p.Spec(); s.CPULimit != 2.5 || s.CPUUnits != 300 {
		t.Errorf("the VM would migrate with CPU limit %v and weight %d", s.CPULimit, s.CPUUnits)
	}
	for line, want := range map[string]bool{
		"cpulimit: 2.5": true, "cpuunits: 300": true, "cpulimit: 3": false, "delete: cpuunits": false,
	} {
		// left by an agent (the per-node daemon) that died before it updated the configuration
		left := testutil.Value(pveconf.ParseGuest([]byte(conf + "\n[PENDING]\n" + line + "\n")))(t)
		waits := testutil.Value(pending.Keys(left))(t)
		if has, err := n.Member.Hotplug.IsInEffect(t.Context(), p.Spec(), left, waits[0]); has != want || err != nil {
			t.Errorf("the VM has %s: %v, %v", line, has, err)
		}
	}
	testutil.Must(t, n.Set("", "cpulimit"))
	if got := string(testutil.Value(os.ReadFile(filepath.Join(group, "cpu.max")))(t)); got != "max 100000" {
		t.Errorf("without a limit cpu.max contains %q", got)
	}
}

func TestStartFailsIfNICsCannotBeFiltered(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	fails := errors.New("the kernel cannot")
	n.Filters(&fails)
	n.Put(model.GuestConfigKey("n1", 100), "memory: 32\nnet0: virtio=BC:24:11:00:00:01,bridge=lo,firewall=1\n")
	for _, c := range []struct{ cluster, want string }{
		{"[OPTIONS]\nenable: 1\n", "guest 100 has NICs with firewall=1: the kernel cannot"},
		{"[OPTIONS]\nenable: perhaps\n", "enable"},
		{"", "lo is a "}, // the next reason
	} {
		n.Put(state.ClusterFirewallKey, c.cluster)
		n.Put(state.GuestFirewallKey(100), "[OPTIONS]\nenable: 1\n")
		nic := qemu.NIC{ID: "net0", Bridge: "lo", Tap: "tap100i0"}
		err := n.Member.Runtime.MakeTap(t.Context(), qemu.Spec{VMID: 100}, nic)
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("with cluster.fw %q: %v", c.cluster, err)
		}
	}
}

func TestAnotherAIOModeStaysPendingWithAReason(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	p := n.BootVM("memory: 16\nkvm: 0\n")
	testutil.Must(t, n.Set("", "", "virtio1", "nas:0.25"))
	for _, c := range []struct{ options, want string }{
		{"aio=threads,mbps=5", ""},
		{"aio=native,mbps=5", "the disk is open with aio=threads, which can change only at start"},
	} {
		testutil.Must(t, n.Set("", "", "virtio1", "nas:100/vm-100-disk-0.qcow2,"+c.options))
		file := n.Get(model.GuestConfigKey("n1", 100))
		why := qemuvm.PendingReason(p.Spec(), testutil.Value(pveconf.ParseGuest([]byte(file)))(t), "virtio1")
		if why != c.want || strings.Contains(file, "[PENDING]") != (c.want != "") {
			t.Errorf("%s: the reason is %q, and the file\n%s", c.options, why, file)
		}
	}
}
