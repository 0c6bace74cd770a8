package lxc

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

func plainSpec() Spec {
	return Spec{VMID: 200, RunDir: "/run/ct", Hostname: "box", IDMap: DefaultIDMap(), Mounts: []Mount{{
		Key:  "rootfs",
		Path: "/", Image: Image{Path: "/image"},
	}}}
}

func TestInvalidSpecsAreRefused(t *testing.T) {
	mount := func(m Mount) func(*Spec) { return func(s *Spec) { s.Mounts = append(s.Mounts, m) } }
	for want, change := range map[string]func(*Spec){
		"control character": func(s *Spec) { s.Env = []string{"A=b\nlxc.hook.pre-start = /bin/true"} },
		"NAME=VALUE":        func(s *Spec) { s.Env = []string{"PATH"} },
		"Sauh manages":      func(s *Spec) { s.Raw = []pveconf.Prop{{Key: "lxc.cgroup.dir", Value: "elsewhere"}} },
		"not a signal": func(s *Spec) {
			s.Raw = []pveconf.Prop{{Key: "lxc.signal.halt", Value: "SIGRTMIN+99"}}
		},
		"not to the node's":    func(s *Spec) { s.IDMap[0].Host = 0 },
		"also called eth0":     func(s *Spec) { s.NICs = []NIC{{Name: "eth0"}, {Name: "eth0"}} },
		"must be a volume":     func(s *Spec) { s.Mounts[0].Image = Image{} },
		"LXC manages /proc":    mount(Mount{Key: "mp0", Path: "/proc/sys"}),
		"absolute, clean path": mount(Mount{Key: "mp0", Path: "/a/../.."}),
		"not a device rule":    func(s *Spec) { s.Raw = rawLines("lxc.cgroup.devices.allow: 10:200") },
	} {
		s := plainSpec()
		change(&s)
		testutil.WantErrorWith(t, s.Validate(), model.ErrInvalid, want)
	}
}

func TestHaltSignalsAreSpelledAsInLXC(t *testing.T) {
	for name, want := range map[string]syscall.Signal{
		"": syscall.SIGPWR, "SIGUSR2": syscall.SIGUSR2, "3": 3,
		"SIGRTMIN+3": 37, "SIGRTMAX-1": 63,
	} {
		if got, err := (Spec{HaltSignal: name}).haltSignal(); got != want || err != nil {
			t.Errorf("%q: got %d, %v; want %d", name, got, err, want)
		}
	}
}

func TestConfigurationFollowsNodeCapabilities(t *testing.T) {
	s := plainSpec()
	s.Features = pveconf.Features{Nesting: true, Mount: []string{"nfs"}}
	s.Raw = []pveconf.Prop{{Key: "lxc.cgroup2.pids.max", Value: "100"}}
	lines := strings.Split(testutil.Value(s.config(hostInfo{cgroup: "guests/200", appArmor: true, pids: true}))(t),
		"\n")
	at := -1
	for _, want := range []string{
		"lxc.cgroup.dir.monitor.pivot = guests/200/start", "lxc.cgroup2.pids.max = 32768",
		"lxc.apparmor.profile = generated",
		"lxc.apparmor.allow_nesting = 1", "lxc.apparmor.raw = mount fstype=nfs,", "lxc.hook.mount =",
		"lxc.cgroup2.pids.max = 100",
	} {
		before := at
		if at = slices.Index(lines, want); at <= before {
			t.Fatalf("%q is missing or out of order in\n%s", want, strings.Join(lines, "\n"))
		}
	}
}

func TestLimitsAreWrittenAndCPUsAreSpread(t *testing.T) {
	guests := sys.Cgroup(t.TempDir()) // stands for a hierarchy with all controllers
	for file, text := range map[string]string{
		"200/cpuset.cpus.effective": "0-3,8", "200/cpu.max": "", "200/cpu.weight": "", "200/ct/cpu.max": "",
		"200/ct/cpu.weight":  "",
		"200/ct/cpuset.cpus": "", "200/ct/memory.max": "", "201/ct/cpuset.cpus": "0-1,3",
	} {
		path := filepath.Join(string(guests), file)
		testutil.Must(t, os.MkdirAll(filepath.Dir(path), 0o755))
		testutil.Must(t, os.WriteFile(path, []byte(text), 0o644))
	}
	group := guests.Child("200")
	missing := testutil.Value(Limits{MemoryMiB: 1, Cores: 2, CPULimit: 1.5, CPUUnits: 50}.apply(group))(t)
	if !slices.Equal(missing, []string{"swap"}) {
		t.Errorf("missing: %v", missing)
	}
	for file, want := range map[string]string{
		"ct/memory.max": "1048576", "ct/cpuset.cpus": "2,8", "ct/cpu.max": "150000 100000", "cpu.max": "max 100000",
		"cpu.weight": "50",
	} {
		if got := readCgroup(group, file); got != want {
			t.Errorf("%s: got %q, want %q", file, got, want)
		}
	}
}

func TestSubordinateIDsMayBeSplitOverSeveralLines(t *testing.T) {
	r := IDRange{Host: 100, Count: 20}
	if !grants("root:110:10\nann:0:1000\nroot:90:20\n", r) || grants("ann:0:1000\nroot:100:19\n", r) {
		t.Error("only root's ranges count, and they must cover all IDs")
	}
}

func TestRawNetworkKeysKeepTheirNIC(t *testing.T) {
	for raw, want := range map[string]string{
		"lxc.net.0.mtu: 1400": "lxc.net.0.name = eth1", "lxc.net.1.type: veth": "lxc.net.0.name = eth1",
		"lxc.include: /more": "lxc.net.0.name = eth1", "lxc.net.1.mtu: 1400": "lxc.net.1.name = eth1",
	} {
		s := plainSpec()
		s.NICs, s.Raw = []NIC{{Key: "net1", Name: "eth1"}}, rawLines(raw)
		if text := testutil.Value(s.config(hostInfo{}))(t); !strings.Contains(text, want) {
			t.Errorf("with %q, %q is missing in\n%s", raw, want, text)
		}
	}
}

func TestLimitsWithoutAControllerAreReported(t *testing.T) {
	group := sys.Cgroup(t.TempDir())
	payload := string(group.Child(payloadCgroup))
	testutil.Must(t, os.Mkdir(payload, 0o755))
	testutil.Must(t, os.WriteFile(filepath.Join(payload, "memory.max"), nil, 0o644))
	limits := Limits{MemoryMiB: 512, Cores: 1}
	got, want := limits.unenforced(group), testutil.Value(limits.apply(group))(t)
	if !slices.Equal(got, want) || !slices.Equal(got, []string{"swap", "cores"}) {
		t.Errorf("got %v, and the start reports %v; want swap and cores", got, want)
	}
}
