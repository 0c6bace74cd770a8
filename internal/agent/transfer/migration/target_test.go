package migration_test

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

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/agent/transfer/migration"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

// The configuration is for the next start: no node has that much memory, or its disk or bridge.
func TestIncomingGuestUsesItsRunningConfiguration(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	bin := filepath.Dir(testutil.Value(exec.LookPath(qemu.Binary))(t))
	program := "#!/bin/sh\nif [ \"$1\" = --version ]; then echo 'QEMU emulator version 10.0.13'; exit 0; fi\n" +
		"if [ \"$1\" = -machine ]; then echo 'pc-i440fx-10.0 PC'; exit 0; fi\necho \"$@\" >" + bin + "/args\nexit 1\n"
	testutil.Must(t, os.WriteFile(filepath.Join(bin, qemu.Binary), []byte(program), 0o700))
	n.Storage("nas", "\tshared 1\n\tlate-writes no\n")
	volume := n.Allocate("nas", 100)
	file := []byte(
		"memory: 16777216\nvirtio3: nas:100/vm-100-gone.raw\nnet0: virtio=BC:24:11:00:00:01,bridge=nowhere\n",
	)
	runs := agenttest.RunningSpec(qemu.Disk{
		ID: "virtio0", Volume: volume, Path: "/elsewhere", Format: "raw", WError: "stop", RError: "stop",
	})
	n.SetEpoch(1)

	_, err := n.Member.MigrationTarget.Check(t.Context(), "n2", migration.CheckRequest{
		VMID: 100, Config: file, Running: true, Machine: state.MustJSON(runs),
	})
	testutil.Must(t, err)
	_, err = n.Member.MigrationTarget.StartIncoming(t.Context(), qemumigrate.StartRequest{
		VMID: 100, Config: file, Machine: state.MustJSON(runs),
	})
	if err == nil {
		t.Fatal("the fake QEMU, which only records its arguments, was accepted as a guest")
	}
	args, err := os.ReadFile(filepath.Join(bin, "args"))
	testutil.Must(t, err)
	image, err := testutil.Value(n.Member.Storages.Driver("nas"))(t).Attach(t.Context(), volume)
	testutil.Must(t, err)
	for _, want := range []string{"size=48M", "cpus=2,", image.Path, "-incoming defer", "-S"} {
		if !strings.Contains(string(args), want) {
			t.Errorf("QEMU was started without %s: %s", want, args)
		}
	}
}

func TestTargetReportsWhatItLacksForRunningGuest(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.SetEpoch(1)
	refuse := "node n1 cannot accept guest 100: "
	for want, change := range map[string]func(*qemu.Spec){
		"the guest is running with machine type q35: machine: this node's QEMU does not support machine type": func(
			s *qemu.Spec,
		) {
			s.Machine = "q35"
		},
		"virtio0: storage 'nas' does not exist": func(s *qemu.Spec) {
			s.Disks = []qemu.Disk{{ID: "virtio0", Volume: "nas:100/x.raw"}}
		},
		"net2: bridge 'nowhere' does not exist on node n1": func(s *qemu.Spec) {
			s.NICs = []qemu.NIC{{ID: "net2", Bridge: "nowhere"}}
		},
		"n1 has ": func(s *qemu.Spec) { s.MemoryMiB = 1 << 40 },
		"the source did not send the running configuration of guest 100; ": func(s *qemu.Spec) { s.VMID = 101 },
	} {
		runs := agenttest.RunningSpec()
		change(&runs)
		_, err := n.Member.MigrationTarget.Check(t.Context(), "n2", migration.CheckRequest{
			VMID: 100, Running: true, Machine: state.MustJSON(runs),
		})
		if err == nil || !strings.HasPrefix(err.Error(), refuse+want) {
			t.Errorf("%v\nwant %s", err, want)
		}
	}
}

func TestLocalDiskAttachedOnlyInQEMUBlocksMigration(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.Storage("here", "")
	n.Put(model.NodePrefix+"n2", string(state.MustJSON(model.Node{Name: "n2", ID: 2})))
	n.AddRunningVM(agenttest.RunningSpec(qemu.Disk{ID: "virtio1", Volume: "here:100/vm-100-disk-1.raw"}))
	err := n.Run(n.Member.Backend.Guests.Migrate(t.Context(), 100, api.MigrateRequest{Target: "n2", Online: true}))
	testutil.WantError(t, err, model.ErrBusy, "cannot migrate guest 100: virtio1 (here:100/vm-100-disk-1.raw) is on "+
		"a storage that is not shared: it is no longer in the guest configuration; stop and start the guest first")
}

func TestTargetNeedsFreeMemoryOnlyForWhatTheGuestUses(t *testing.T) {
	m := guest.NewMemory(guest.MemoryDeps{
		Total:     func() (int64, int64, error) { return 8 << 30, 1 << 30, nil },
		FreePages: func(size int64) (int64, error) { return (512 << 20) / size, nil },
	})
	for _, c := range []struct {
		memory, huge, inUse int64
		want                string
	}{
		{1024, 0, 0, ""},
		{4096, 0, 700 << 20, ""},
		{4096, 0, 0, "it has 1024 MiB of free memory, but the guest uses 4096 MiB"},
		{4096, 0, 2 << 30, "it has 1024 MiB of free memory, but the guest uses 2048 MiB"},
		{512, 2, 1, ""},
		{
			514, 2, 1,
			"it has 256 free huge pages of 2 MiB, but the guest needs 257; reserve more in /sys/kernel/mm/hugepages",
		},
	} {
		err := m.CheckFree(c.memory, c.huge, c.inUse)
		if got := fmt.Sprint(err); got != c.want && (err != nil || c.want != "") {
			t.Errorf("%+v: %v", c, err)
		}
	}
	if _, err := sys.FreeHugePages(2 << 20); err != nil {
		t.Error(err)
	}
}

func TestNodeInMaintenanceIsRefusedAsTarget(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.Put(model.NodePrefix+"n2", string(state.MustJSON(model.Node{Name: "n2", ID: 2})))
	n.Put(model.HARequestPrefix+"n2", string(state.MustJSON(ha.NodeRequest{Maintenance: true})))
	n.AddRunningVM(agenttest.RunningSpec())
	n.Sync()
	err := n.Run(n.Member.Backend.Guests.Migrate(t.Context(), 100, api.MigrateRequest{Target: "n2", Online: true}))
	testutil.WantError(t, err, model.ErrBusy, "node n2 is in maintenance mode and does not accept guests; "+
		"choose another node, or run `sauh ha maintenance off n2`")
}

func TestGuardGetsTheStoragesThatTheProcessWritesTo(t *testing.T) {
	n, g, _ := agenttest.NewStartNode(t)
	n.Storage("nas", "\tshared 1\n\tlate-writes yes\n")
	n.AddRunningVM(agenttest.RunningSpec(qemu.Disk{ID: "virtio1", Volume: "nas:100/vm-100-disk-1.raw"}))
	n.SetEpoch(1)
	// its configuration no longer has a disk
	testutil.Must(t, n.Member.MigrationTarget.ProtectIncoming(t.Context(), 100))
	calls := g.Calls("protect")
	if len(calls) != 1 || calls[0].Group.OnDeadline != lease.ResetMachine || len(calls[0].Group.FenceMarkers) != 1 {
		t.Errorf("the guard calls are %s", testutil.Value(json.Marshal(calls))(t))
	}
}

func TestStatusOfARunningGuestDescribesItsProcess(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.Put(model.GuestConfigKey("n1", 100), "memory: 300\ncores: 8\n")
	n.AddRunningVM(agenttest.RunningSpec())
	row, err := n.Member.Backend.Guests.Get(t.Context(), 100)
	testutil.Must(t, err)
	if row.MemoryMiB != 48 || row.CPUs != 2 {
		t.Errorf("the guest is shown with %d MiB and %d CPUs", row.MemoryMiB, row.CPUs)
	}
}

func TestTargetNamesMissingCPUFeatures(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.SetEpoch(1)
	runs := agenttest.RunningSpec()
	n.Agent.Host.SetProbed(qemu.Accel{Name: runs.Accel}, qemu.Host{}, []string{"aes", "avx"})
	r := migration.CheckRequest{
		VMID: 100, Running: true, Machine: state.MustJSON(runs), CPU: []string{"aes", "avx", "avx2", "bmi2"},
	}
	_, err := n.Member.MigrationTarget.Check(t.Context(), "n2", r)
	if err == nil || !strings.Contains(err.Error(), "its CPUs lack avx2, bmi2, which the guest uses") {
		t.Error(err)
	}
	r.CPU = r.CPU[:2]
	if _, err := n.Member.MigrationTarget.Check(t.Context(), "n2", r); err != nil {
		t.Error(err)
	}
}

func TestTargetComparesTheWholeCPUOfAGuestThatHasTheHosts(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.SetEpoch(1)
	runs := agenttest.RunningSpec()
	runs.CPU = "max"
	n.Agent.Host.SetProbed(qemu.Accel{Name: runs.Accel}, qemu.Host{CPU: qemu.HostCPU{Features: []string{"aes"}}}, nil)
	r := migration.CheckRequest{VMID: 100, Running: true, Machine: state.MustJSON(runs)}
	testutil.Value(n.Member.MigrationTarget.Check(t.Context(), "n2", r))(t)
	r.HostCPU.Features = []string{"aes", "amx-tile"}
	_, err := n.Member.MigrationTarget.Check(t.Context(), "n2", r)
	testutil.WantErrorWith(t, err, model.ErrUnavailable, "CPUs lack amx-tile")
}

func TestHibernatedGuestMigratesOnlyWhereItCanResume(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.SetEpoch(1)
	n.Put(model.NodePrefix+"n2",
		string(state.MustJSON(model.Node{Name: "n2", ID: 2, Accel: qemu.KVM, CPUFeatures: "aes avx"})))
	n.Sync()
	for _, c := range []struct {
		accel, machine, cpu string
		features            []string
		want                string
	}{
		{qemu.TCG, "pc-i440fx-10.0", "qemu64", nil, ""},
		{qemu.TCG, "pc-i440fx-99.0", "qemu64", nil, "the memory state was saved with machine type pc-i440fx-99.0: "},
		{qemu.TCG, "pc-i440fx-10.0", "host", nil, "the guest is hibernated with cpu: host, which requires KVM; "},
		{
			qemu.KVM, "pc-i440fx-10.0", "host,enforce",
			[]string{"aes"},
			"the guest is hibernated with cpu: host, and the target's CPUs lack avx; ",
		},
		{qemu.KVM, "pc-i440fx-10.0", "host,enforce", []string{"aes", "avx", "avx2"}, ""},
	} {
		n.Agent.Host.SetProbed(qemu.Accel{Name: c.accel}, qemu.Host{}, c.features)
		file := "lock: suspended\nmemory: 32\nrunningcpu: " + c.cpu + "\nrunningmachine: " + c.machine +
			"\nvmstate: nas:100/vm-100-state-suspend.raw\n"
		_, err := n.Member.MigrationTarget.Check(t.Context(), "n2", migration.CheckRequest{
			VMID: 100, Config: []byte(file),
		})
		if c.want == "" {
			testutil.Must(t, err)
		} else if err == nil || !strings.HasPrefix(err.Error(), "node n1 cannot accept guest 100: "+c.want) {
			t.Errorf("%v\nwant %s", err, c.want)
		}
	}
}

func TestGuestMigratesBackWhileItsOldProcessExits(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.SetEpoch(1)
	n.AddRunningVM(agenttest.RunningSpec())
	old := n.Member.Processes.Get(100)
	time.AfterFunc(200*time.Millisecond, func() { _ = syscall.Kill(old.Info().PID, syscall.SIGKILL) })
	_, err := n.Member.MigrationTarget.Check(t.Context(), "n2", migration.CheckRequest{
		VMID: 100, Running: true, Machine: state.MustJSON(agenttest.RunningSpec()),
	})
	testutil.Must(t, err)
}

func TestStoppingAgentDoesNotWaitForCatchUp(t *testing.T) {
	n := agenttest.NewNode(t)
	n.AddRunningVM(agenttest.RunningSpec())
	n.Member.Cancel()
	p, target := qemuvm.Of(n.Member.Processes.Get(100)), n.Member.MigrationTarget
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		target.CatchUp(p)
		if took := time.Since(start); took > 0 {
			t.Errorf("CatchUp waited for %v", took)
		}
	})
}

// A node of 8 GiB with a running guest of 4 GiB is asked for 4 GiB more: by a start, a migration and a memory increase.
func TestInsufficientMemoryGivesTheSameErrorEverywhere(t *testing.T) {
	testutil.NeedRoot(t)
	n, _, d := agenttest.NewStartNode(t)
	n.SetEpoch(1)
	n.Member.Memory.Total = func() (int64, int64, error) { return 8 << 30, 8 << 30, nil }
	other := agenttest.RunningSpec()
	other.VMID, other.MemoryMiB = 101, 4096
	n.Put(model.GuestConfigKey("n1", 101), "memory: 512\n") // for its next start
	n.AddRunningVM(other)
	file := "memory: 4096\n"
	n.Put(model.GuestConfigKey("n1", 100), file)
	d.Take()

	const reason = "n1 has 3072 MiB free of 8192 MiB (4096 MiB configured, 1024 MiB reserved), " +
		"but the guest needs 4096 MiB"
	arriving := agenttest.RunningSpec()
	arriving.MemoryMiB = 4096
	r := migration.CheckRequest{VMID: 100, Config: []byte(file), Running: true, Machine: state.MustJSON(arriving)}
	calls := map[string]func() error{
		"a start":     func() error { return n.Start(100) },
		"a migration": func() error { _, err := n.Member.MigrationTarget.Check(t.Context(), "n2", r); return err },
		"more memory": func() error { _, err := n.Member.Memory.Admit(100, 4096); return err },
	}
	for what, call := range calls {
		if err := call(); err == nil || !strings.Contains(err.Error(), reason) ||
			!strings.Contains(err.Error(), "memory-overcommit") {
			t.Errorf("%s: %v", what, err)
		}
	}
	if got := d.Take(); len(got) > 0 {
		t.Errorf("the refused requests had side effects: %v", got)
	}
	release, err := n.Member.Memory.Admit(101, 7168)
	if err != nil {
		t.Fatalf("a guest's own memory counts against it: %v", err)
	}
	release()
	n.Put(state.DatacenterKey, "memory-overcommit: 150\n")
	n.Sync()
	if err := n.Start(100); err == nil || !slices.Contains(d.Take(), "qemu") {
		t.Errorf("with over-commit QEMU was not run: %v", err)
	}
	release, err = n.Member.Memory.Admit(102, 4096)
	testutil.Must(t, err)
	if _, err := n.Member.Memory.Admit(103, 4096); err == nil {
		t.Error("two concurrent starts were given the same memory")
	}
	release()
	if _, err := n.Member.Memory.Admit(103, 4096); err != nil {
		t.Errorf("the memory of a finished start was not released: %v", err)
	}
}

// A process whose state is damaged may still be running, so the guest must not count as stopped.
func TestGuestStatusIsUnknownUntilItsProcessIsAdopted(t *testing.T) {
	n, _, d := agenttest.NewStartNode(t)
	n.Put(state.HAResourcesKey, "vm: 100\n\tstate stopped\n")
	state := filepath.Join(n.Paths.QEMURun(), "100.json")
	testutil.Must(t, os.WriteFile(state, []byte("{broken"), 0o600))
	n.Member.Processes.AdoptAll(t.Context())
	row, err := n.Member.Backend.Guests.Get(t.Context(), 100)
	if err != nil || row.Status != "unknown" ||
		!strings.Contains(row.Reason, "cannot determine yet whether guest 100 is running on this node") {
		t.Fatalf("the guest is %+v: %v", row, err)
	}
	d.Take()
	for what, err := range map[string]error{
		"start": n.Start(100), "stop": n.Run(n.Member.Backend.Power.Stop(t.Context(), 100, api.PowerRequest{})),
		"destroy": n.DestroyGuest(100),
		"migrate": n.Run(n.Member.Backend.Guests.Migrate(t.Context(), 100, api.MigrateRequest{
			Target: "n2", Online: true,
		})),
	} {
		if err == nil || what == "start" && !errors.Is(err, model.ErrUnavailable) {
			t.Errorf("%s: %v", what, err)
		}
	}
	if _, err := n.Member.MigrationTarget.Find(t.Context(), 100); !errors.Is(err, model.ErrUnavailable) {
		t.Errorf("a migration treats the process as absent: %v", err)
	}
	if lines := d.Take(); len(lines) > 0 {
		t.Errorf("unexpected calls: %v", lines)
	}
	testutil.Must(t, os.Remove(state))
	n.Member.MigrationTarget.ResolveInterrupted(n.Member.Ctx)
	testutil.Eventually(t, "the guest is reported as stopped", func() bool {
		row, err := n.Member.Backend.Guests.Get(t.Context(), 100)
		return err == nil && row.Status == "stopped" && len(n.Member.Worker.Locks.Holders()) == 0
	})
}
