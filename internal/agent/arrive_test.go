package agent

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/agent/move"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/vm/qemu"
)

// runsAs gives the guest a process on this node that was started with spec; it only sleeps.
func (n *node) runsAs(spec qemu.Spec) {
	n.t.Helper()
	sleep := exec.Command("sleep", "600")
	must(n.t, sleep.Start())
	n.t.Cleanup(func() { _ = sleep.Process.Kill(); _ = sleep.Wait() })
	facts := qemu.Facts{PID: sleep.Process.Pid, BootID: n.a.boot, Cgroup: n.paths.cgroupOf(spec.VMID.String()), Started: time.Now()}
	var err error
	facts.StartTicks, err = sys.ProcessStart(facts.PID)
	must(n.t, err)
	state := map[string]any{"spec": spec, "facts": facts}
	must(n.t, os.WriteFile(filepath.Join(n.paths.qemuRun(), spec.VMID.String()+".json"), mustJSON(state), 0o600))
	if !n.m.procs.adopt(n.t.Context(), spec.VMID) || n.m.procs.get(spec.VMID) == nil {
		n.t.Fatal("the process was not adopted")
	}
}

// aRunningGuest is what the QEMU of guest 100 was started with, and runs with whatever became of its file.
func aRunningGuest(disks ...qemu.Disk) qemu.Spec {
	return qemu.Spec{
		VMID: 100, Name: "web", Accel: qemu.TCG, Machine: "pc-i440fx-10.0", CPU: "qemu64", Sockets: 1, Cores: 2, MemoryMiB: 48,
		Serials: []string{"socket"}, Disks: disks,
	}
}

// What the file says is for the next start: its memory is more than anybody has, and its disk and its bridge are nowhere.
func TestAGuestArrivesAsItRunsAndNotAsItsFileSays(t *testing.T) {
	n, _, _ := startNode(t)
	bin := filepath.Dir(must1(exec.LookPath(qemu.Binary))(t))
	program := "#!/bin/sh\nif [ \"$1\" = -machine ]; then echo 'pc-i440fx-10.0 PC'; exit 0; fi\necho \"$@\" >" + bin + "/args\nexit 1\n"
	must(t, os.WriteFile(filepath.Join(bin, qemu.Binary), []byte(program), 0o700))
	n.storage("nas", "\tshared 1\n\tlate-writes no\n")
	volume := n.allocate("nas", 100)
	file := []byte("memory: 16777216\nvirtio3: nas:100/vm-100-gone.raw\nnet0: virtio=BC:24:11:00:00:01,bridge=nowhere\n")
	runs := aRunningGuest(qemu.Disk{ID: "virtio0", Volume: volume, Path: "/elsewhere", Format: "raw", WError: "stop", RError: "stop"})
	n.leased(1)

	_, err := n.m.arrivals.check(t.Context(), "n2", checkRequest{VMID: 100, Config: file, Running: true, Machine: mustJSON(runs)})
	must(t, err)
	_, err = n.m.arrivals.startIncoming(t.Context(), move.StartRequest{VMID: 100, Config: file, Machine: mustJSON(runs)})
	if err == nil {
		t.Fatal("the program that only writes its arguments down became a guest")
	}
	args, err := os.ReadFile(filepath.Join(bin, "args"))
	must(t, err)
	path, _, err := must1(n.m.storages.driver("nas"))(t).File(t.Context(), volume)
	must(t, err)
	for _, want := range []string{"size=48M", "cpus=2,", path, "-incoming defer", "-S"} {
		if !strings.Contains(string(args), want) {
			t.Errorf("QEMU was started without %s: %s", want, args)
		}
	}
}

func TestATargetNamesWhatItCannotOfferARunningGuest(t *testing.T) {
	n, _, _ := startNode(t)
	n.leased(1)
	refuse := "node n1 cannot take guest 100: "
	for want, change := range map[string]func(*qemu.Spec){
		"the guest runs as a q35: machine: this node's QEMU has no machine type": func(s *qemu.Spec) { s.Machine = "q35" },
		"virtio0: storage 'nas' does not exist":                                  func(s *qemu.Spec) { s.Disks = []qemu.Disk{{ID: "virtio0", Volume: "nas:100/x.raw"}} },
		"net2: bridge 'nowhere' does not exist on node n1":                       func(s *qemu.Spec) { s.NICs = []qemu.NIC{{ID: "net2", Bridge: "nowhere"}} },
		"n1 has ": func(s *qemu.Spec) { s.MemoryMiB = 1 << 40 },
		"the source does not say what guest 100 ": func(s *qemu.Spec) { s.VMID = 101 },
	} {
		runs := aRunningGuest()
		change(&runs)
		_, err := n.m.arrivals.check(t.Context(), "n2", checkRequest{VMID: 100, Running: true, Machine: mustJSON(runs)})
		if err == nil || !strings.HasPrefix(err.Error(), refuse+want) {
			t.Errorf("%v\nwant %s", err, want)
		}
	}
}

func TestADiskThatOnlyTheProcessHasTiesAGuestToItsNode(t *testing.T) {
	n, _, _ := startNode(t)
	n.storage("here", "")
	n.put(model.NodePrefix+"n2", string(mustJSON(model.Node{Name: "n2", ID: 2})))
	n.runsAs(aRunningGuest(qemu.Disk{ID: "virtio1", Volume: "here:100/vm-100-disk-1.raw"}))
	err := n.run(n.m.roles.Guests.Migrate(t.Context(), 100, api.MigrateRequest{Target: "n2", Online: true}))
	refused(t, err, model.ErrBusy, "guest 100 cannot move: virtio1 (here:100/vm-100-disk-1.raw) is on a storage that is not shared: its configuration has it no more, so switch the guest off and on first")
}

func TestAGuestArrivesWhereWhatItUsesHasRoom(t *testing.T) {
	m := newNodeMemory(nodeMemoryDeps{
		total:     func() (int64, int64, error) { return 8 << 30, 1 << 30, nil },
		freePages: func(size int64) (int64, error) { return (512 << 20) / size, nil },
	})
	for _, c := range []struct {
		memory, huge, inUse int64
		want                string
	}{
		{1024, 0, 0, ""},
		{4096, 0, 700 << 20, ""},
		{4096, 0, 0, "it has 1024 MiB of memory free and the guest uses 4096"},
		{4096, 0, 2 << 30, "it has 1024 MiB of memory free and the guest uses 2048"},
		{512, 2, 1, ""},
		{514, 2, 1, "it has 256 free pages of 2 MiB and the guest needs 257: reserve more there (/sys/kernel/mm/hugepages)"},
	} {
		err := m.holds(c.memory, c.huge, c.inUse)
		if got := fmt.Sprint(err); got != c.want && (err != nil || c.want != "") {
			t.Errorf("%+v: %v", c, err)
		}
	}
	if _, err := sys.FreeHugePages(2 << 20); err != nil {
		t.Error(err)
	}
}

func TestNobodyBringsAGuestToANodeInMaintenance(t *testing.T) {
	n, _, _ := startNode(t)
	n.put(model.NodePrefix+"n2", string(mustJSON(model.Node{Name: "n2", ID: 2})))
	n.put(model.HARequestPrefix+"n2", string(mustJSON(ha.NodeRequest{Maintenance: true})))
	n.runsAs(aRunningGuest())
	n.follow()
	err := n.run(n.m.roles.Guests.Migrate(t.Context(), 100, api.MigrateRequest{Target: "n2", Online: true}))
	refused(t, err, model.ErrBusy, "node n2 is in maintenance and takes no guests: choose another one, or run `sauh ha maintenance off n2`")
}

func TestAGuardIsToldOfTheStoragesThatTheProcessWritesTo(t *testing.T) {
	n, g, _ := startNode(t)
	n.storage("nas", "\tshared 1\n\tlate-writes yes\n")
	n.runsAs(aRunningGuest(qemu.Disk{ID: "virtio1", Volume: "nas:100/vm-100-disk-1.raw"}))
	n.leased(1)
	must(t, n.m.arrivals.protectIncoming(t.Context(), 100)) // its file names no disk any more
	calls := g.calls("protect")
	if len(calls) != 1 || calls[0].Group.OnDeadline != lease.ResetMachine || len(calls[0].Group.Pills) != 1 {
		t.Errorf("the guard was asked %s", must1(json.Marshal(calls))(t))
	}
}

func TestTheStatusOfARunningGuestIsWhatRuns(t *testing.T) {
	n, _, _ := startNode(t)
	n.put(model.GuestConfigKey("n1", 100), "memory: 300\ncores: 8\n")
	n.runsAs(aRunningGuest())
	row, err := n.m.roles.Guests.Get(t.Context(), 100)
	must(t, err)
	if row.MemoryMiB != 48 || row.CPUs != 2 {
		t.Errorf("the guest is shown with %d MiB and %d CPUs", row.MemoryMiB, row.CPUs)
	}
}

func TestATargetNamesTheFeaturesThatItsProcessorsLack(t *testing.T) {
	n, _, _ := startNode(t)
	n.leased(1)
	runs := aRunningGuest()
	n.a.host.setProbed(qemu.Accel{Name: runs.Accel}, qemu.Host{}, []string{"aes", "avx"})
	r := checkRequest{VMID: 100, Running: true, Machine: mustJSON(runs), CPU: []string{"aes", "avx", "avx2", "bmi2"}}
	_, err := n.m.arrivals.check(t.Context(), "n2", r)
	if err == nil || !strings.Contains(err.Error(), "its processors lack avx2, bmi2, which the guest uses") {
		t.Error(err)
	}
	r.CPU = r.CPU[:2]
	if _, err := n.m.arrivals.check(t.Context(), "n2", r); err != nil {
		t.Error(err)
	}
}

func TestAGuestSleepsWhereItCanWake(t *testing.T) {
	n, _, _ := startNode(t)
	n.leased(1)
	n.put(model.NodePrefix+"n2", string(mustJSON(model.Node{Name: "n2", ID: 2, Accel: qemu.KVM, CPUFeatures: "aes avx"})))
	n.follow()
	for _, c := range []struct {
		accel, machine, cpu string
		features            []string
		want                string
	}{
		{qemu.TCG, "pc-i440fx-10.0", "qemu64", nil, ""},
		{qemu.TCG, "pc-i440fx-99.0", "qemu64", nil, "the memory is of a pc-i440fx-99.0: "},
		{qemu.TCG, "pc-i440fx-10.0", "host", nil, "it sleeps with cpu: host, which needs KVM: "},
		{qemu.KVM, "pc-i440fx-10.0", "host,enforce", []string{"aes"}, "it sleeps with cpu: host, and the processors here lack avx: "},
		{qemu.KVM, "pc-i440fx-10.0", "host,enforce", []string{"aes", "avx", "avx2"}, ""},
	} {
		n.a.host.setProbed(qemu.Accel{Name: c.accel}, qemu.Host{}, c.features)
		file := "lock: suspended\nmemory: 32\nrunningcpu: " + c.cpu + "\nrunningmachine: " + c.machine + "\nvmstate: nas:100/vm-100-state-suspend.raw\n"
		_, err := n.m.arrivals.check(t.Context(), "n2", checkRequest{VMID: 100, Config: []byte(file)})
		if c.want == "" {
			must(t, err)
		} else if err == nil || !strings.HasPrefix(err.Error(), "node n1 cannot take guest 100: "+c.want) {
			t.Errorf("%v\nwant %s", err, c.want)
		}
	}
}

func TestAGuestComesBackWhileItsOldProcessEnds(t *testing.T) {
	n, _, _ := startNode(t)
	n.leased(1)
	n.runsAs(aRunningGuest())
	old := n.m.procs.get(100)
	time.AfterFunc(200*time.Millisecond, func() { _ = syscall.Kill(old.Info().PID, syscall.SIGKILL) })
	_, err := n.m.arrivals.check(t.Context(), "n2", checkRequest{VMID: 100, Running: true, Machine: mustJSON(aRunningGuest())})
	must(t, err)
}

func TestAnAgentThatStopsDoesNotWaitForAGuestThatCatchesUp(t *testing.T) {
	n := newNode(t)
	n.runsAs(aRunningGuest())
	n.m.cancel()
	p, arrivals := vmOf(n.m.procs.get(100)), n.m.arrivals
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		arrivals.catchUp(p)
		if took := time.Since(start); took > 0 {
			t.Errorf("it waited for %v", took)
		}
	})
}

// A node of 8 GiB on which a guest of 4 GiB runs is asked for 4 GiB more, by a start, by a migration, and for a guest that grows.
func TestMemoryThatOthersHaveIsRefusedInTheSameWordsEverywhere(t *testing.T) {
	n, _, d := startNode(t)
	n.leased(1)
	n.m.memory.total = func() (int64, int64, error) { return 8 << 30, 8 << 30, nil }
	other := aRunningGuest()
	other.VMID, other.MemoryMiB = 101, 4096
	n.put(model.GuestConfigKey("n1", 101), "memory: 512\n") // for its next start
	n.runsAs(other)
	file := "memory: 4096\n"
	n.put(model.GuestConfigKey("n1", 100), file)
	d.take()

	const why = "n1 has 3072 MiB free of 8192 MiB (4096 MiB configured, 1024 MiB reserved), the guest needs 4096 MiB"
	arriving := aRunningGuest()
	arriving.MemoryMiB = 4096
	r := checkRequest{VMID: 100, Config: []byte(file), Running: true, Machine: mustJSON(arriving)}
	asked := map[string]func() error{
		"a start":     func() error { return n.start(100) },
		"a migration": func() error { _, err := n.m.arrivals.check(t.Context(), "n2", r); return err },
		"more memory": func() error { _, err := n.m.memory.admit(100, 4096); return err },
	}
	for what, ask := range asked {
		if err := ask(); err == nil || !strings.Contains(err.Error(), why) || !strings.Contains(err.Error(), "memory-overcommit") {
			t.Errorf("%s: %v", what, err)
		}
	}
	if did := d.take(); len(did) > 0 {
		t.Errorf("what was refused did something: %v", did)
	}
	release, err := n.m.memory.admit(101, 7168)
	if err != nil {
		t.Fatalf("a guest's own memory counts against it: %v", err)
	}
	release()
	n.put(datacenterKey, "memory-overcommit: 150\n")
	n.follow()
	if err := n.start(100); err == nil || !slices.Contains(d.take(), "qemu") {
		t.Errorf("with over-commit QEMU was not run: %v", err)
	}
	release, err = n.m.memory.admit(102, 4096)
	must(t, err)
	if _, err := n.m.memory.admit(103, 4096); err == nil {
		t.Error("two starts at once were given the same memory")
	}
	release()
	if _, err := n.m.memory.admit(103, 4096); err != nil {
		t.Errorf("the memory of a start that is over: %v", err)
	}
}

// A process of which only broken traces are there may run: nobody may take the guest for stopped.
func TestAGuestThatCannotBeAdoptedIsUnknownUntilItIs(t *testing.T) {
	n, _, d := startNode(t)
	n.put(haResourcesKey, "vm: 100\n\tstate stopped\n")
	state := filepath.Join(n.paths.qemuRun(), "100.json")
	must(t, os.WriteFile(state, []byte("{broken"), 0o600))
	n.m.procs.adoptAll(t.Context())
	row, err := n.m.roles.Guests.Get(t.Context(), 100)
	if err != nil || row.Status != "unknown" || !strings.Contains(row.Reason, "it is not known whether guest 100 runs here") {
		t.Fatalf("the guest is %+v: %v", row, err)
	}
	d.take()
	for what, err := range map[string]error{
		"start": n.start(100), "stop": n.run(n.m.roles.Power.Stop(t.Context(), 100, api.PowerRequest{})), "destroy": n.destroyGuest(100),
		"migrate": n.run(n.m.roles.Guests.Migrate(t.Context(), 100, api.MigrateRequest{Target: "n2", Online: true})),
	} {
		if err == nil || what == "start" && !errors.Is(err, model.ErrUnavailable) {
			t.Errorf("%s: %v", what, err)
		}
	}
	if _, err := n.m.arrivals.find(t.Context(), 100); !errors.Is(err, model.ErrUnavailable) {
		t.Errorf("a migration takes the process for gone: %v", err)
	}
	if lines := d.take(); len(lines) > 0 {
		t.Errorf("something was done: %v", lines)
	}
	must(t, os.Remove(state))
	n.m.arrivals.resolveInterrupted(n.m.ctx)
	eventually(t, "it is found out that it does not run", func() bool {
		row, err := n.m.roles.Guests.Get(t.Context(), 100)
		return err == nil && row.Status == "stopped" && len(n.m.worker.locks.holders()) == 0
	})
}
