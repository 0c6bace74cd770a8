package qemu

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// testbed provides a run directory, a cgroup and a disk for real QEMU processes.
type testbed struct {
	runDir, cgroup, disk string
}

func newTestbed(t *testing.T) testbed {
	t.Helper()
	if !testutil.Privileged() {
		t.Skip("needs root")
	}
	testutil.NeedQEMU(t)
	runDir, err := os.MkdirTemp("", "sauh-qemu-") // t.TempDir is too long for a socket's path
	if err != nil {
		t.Fatal(err)
	}
	b := testbed{runDir: runDir, cgroup: testCgroup(t, filepath.Base(runDir)), disk: filepath.Join(runDir, "disk.raw")}
	t.Cleanup(func() { os.RemoveAll(runDir) })
	if err := errors.Join(os.Chmod(runDir, 0o711), // like a storage directory
		os.WriteFile(b.disk, nil, 0o600), os.Truncate(b.disk, 16<<20)); err != nil {
		t.Fatal(err)
	}
	return b
}

// testCgroup creates a cgroup, and kills its processes after the test.
func testCgroup(t *testing.T, name string) string {
	t.Helper()
	root, err := sys.Cgroup2Root()
	if err != nil {
		t.Skipf("needs cgroup v2: %v", err)
	}
	group := sys.Cgroup(filepath.Join(root, name))
	if err := group.Create(); err != nil {
		t.Skipf("needs to create cgroups: %v", err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		_ = group.Thaw()
		if err := errors.Join(group.Kill(), group.WaitEmpty(ctx), group.Remove()); err != nil {
			t.Errorf("kill the test's processes: %v", err)
		}
	})
	return string(group)
}

func (b testbed) spec(id model.VMID) Spec {
	return Spec{
		VMID: id, Name: "bench", RunDir: b.runDir, User: id.User(), Accel: TCG, Machine: "pc", CPU: "qemu64",
		Sockets: 1, Cores: 1,
		MemoryMiB: 64, Serials: []string{"socket"}, Paused: true,
		Disks: []Disk{
			{
				ID: "virtio0", Path: b.disk, Format: storage.Raw, Direct: ProbeDirect(b.disk), WError: "stop",
				RError: "stop", BootIndex: 100,
			},
		},
	}
}

// group creates a guest's cgroup, as the caller of Start must.
func (b testbed) group(id model.VMID) string {
	dir := filepath.Join(b.cgroup, id.String())
	if err := sys.Cgroup(dir).Create(); err != nil {
		panic(err)
	}
	return dir
}

func (b testbed) start(t *testing.T, s Spec) *Process {
	t.Helper()
	p, err := Start(t.Context(), s, b.group(s.VMID))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })
	return p
}

func (b testbed) adopt(t *testing.T, id model.VMID) *Process {
	t.Helper()
	p, err := Adopt(t.Context(), b.runDir, id)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })
	return p
}

// files lists the run directory, except for the disk, locks and logs.
func (b testbed) files(t *testing.T) []string {
	t.Helper()
	entries, err := os.ReadDir(b.runDir)
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, e := range entries {
		if n := e.Name(); n != "disk.raw" && !strings.HasSuffix(n, ".lock") && !strings.HasSuffix(n, ".log") {
			names = append(names, n)
		}
	}
	return names
}

// wantNothingLeft checks that guest id has neither process nor file.
func (b testbed) wantNothingLeft(t *testing.T, id model.VMID) {
	t.Helper()
	if populated, err := sys.Cgroup(filepath.Join(b.cgroup, id.String())).Populated(); err == nil && populated {
		t.Errorf("processes are left in the cgroup of guest %s", id)
	}
	for _, f := range b.files(t) {
		if strings.HasPrefix(f, id.String()+".") {
			t.Errorf("%s is left", f)
		}
	}
}

// waitDone waits for p.Done. The kernel reports an exit immediately; the timeout allows for a busy machine.
func waitDone(t *testing.T, p *Process) {
	t.Helper()
	const limit = time.Minute
	select {
	case <-p.Done():
	case <-time.After(limit):
		t.Fatalf("the exit of process %d was not noticed within %s", p.PID(), limit)
	}
}

func wantKind(t *testing.T, err, kind error, part string) {
	t.Helper()
	if !errors.Is(err, kind) || !strings.Contains(err.Error(), part) {
		t.Errorf("got %v, want %q and %q in it", err, kind, part)
	}
}

func TestAStartedGuestIsDetachedAndInItsCgroup(t *testing.T) {
	b := newTestbed(t)
	p := b.start(t, b.spec(100))
	pids, err := sys.Cgroup(b.group(100)).Procs()
	if err != nil || !slices.Equal(pids, []int{p.PID()}) {
		t.Errorf("the cgroup holds %v (%v), want %d", pids, err, p.PID())
	}
	sid, err := unix.Getsid(p.PID())
	if own, _ := unix.Getsid(0); err != nil || sid == own {
		t.Errorf("session %d is the test's own (%v)", sid, err)
	}
	status, err := p.Status(t.Context())
	if diff := cmp.Diff(Status{Status: "prelaunch"}, status); err != nil || diff != "" {
		t.Errorf("status %v (-want +got):\n%s", err, diff)
	}
	if ids, err := List(b.runDir); err != nil || !slices.Equal(ids, []model.VMID{100}) {
		t.Errorf("List: %v %v", ids, err)
	}
	if err := p.Quit(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := p.Cleanup(); err != nil {
		t.Fatal(err)
	}
	b.wantNothingLeft(t, 100)
	if _, err := os.Stat(filepath.Join(b.cgroup, "100")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the cgroup remains: %v", err)
	}
}

func TestRestartedAgentAdoptsRunningGuest(t *testing.T) {
	b := newTestbed(t)
	old := b.start(t, b.spec(100))
	pid, spec, facts := old.PID(), old.Spec(), old.Facts()
	old.Close()
	p := b.adopt(t, 100)
	if p.PID() != pid {
		t.Errorf("adopted process %d, want %d", p.PID(), pid)
	}
	if diff := cmp.Diff(spec, p.Spec()); diff != "" {
		t.Errorf("Spec (-started +adopted):\n%s", diff)
	}
	if diff := cmp.Diff(facts, p.Facts()); diff != "" {
		t.Errorf("Facts (-started +adopted):\n%s", diff)
	}
	if err := p.Continue(t.Context()); err != nil {
		t.Fatal(err)
	}
	if s, err := p.Status(t.Context()); err != nil || !s.Running {
		t.Errorf("status %+v, %v", s, err)
	}
}

func TestGuestExitIsDetected(t *testing.T) {
	b := newTestbed(t)
	first := b.start(t, b.spec(100))
	adopted := b.adopt(t, 100)
	if _, err := adopted.Status(deadline(t, 300*time.Millisecond)); !errors.Is(err, model.ErrUnavailable) {
		t.Errorf("a second client of the monitor: %v", err)
	}
	if err := unix.Kill(first.PID(), unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	waitDone(t, first)
	waitDone(t, adopted)
	_, err := first.Status(t.Context())
	wantKind(t, err, model.ErrNotFound, "guest 100 is not running anymore")
	_, err = Adopt(t.Context(), b.runDir, 100)
	wantKind(t, err, model.ErrNotFound, "is not running on this node")
	b.wantNothingLeft(t, 100)
}

func TestCrashIsDistinguishedFromKill(t *testing.T) {
	b := newTestbed(t)
	const crash = "signal: aborted: assertion failed"
	for signal, want := range map[unix.Signal]string{unix.SIGABRT: crash, unix.SIGKILL: "", unix.SIGTERM: ""} {
		p := b.start(t, b.spec(100))
		stderr := testutil.Value(os.OpenFile(fmt.Sprintf("/proc/%d/fd/2", p.PID()), os.O_WRONLY, 0))(t)
		_, err := stderr.WriteString("first message\nassertion failed\n")
		testutil.Must(t, errors.Join(err, stderr.Close()))
		if err := unix.Kill(p.PID(), signal); err != nil {
			t.Fatal(err)
		}
		waitDone(t, p)
		if got := strings.Replace(p.Crash(), " (core dumped)", "", 1); got != want {
			t.Errorf("after %v: got %q, want %q", signal, got, want)
		}
		if err := p.Cleanup(); err != nil {
			t.Fatal(err)
		}
	}
}

func deadline(t *testing.T, d time.Duration) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

func TestSecondStartReturnsErrBusy(t *testing.T) {
	b := newTestbed(t)
	p := b.start(t, b.spec(100))
	_, err := Start(t.Context(), b.spec(100), b.group(100))
	wantKind(t, err, model.ErrBusy, "already running as process")
	if !p.Running() {
		t.Error("the refused start stopped the running guest")
	}
	if s, err := p.Status(t.Context()); err != nil || s.Status != "prelaunch" {
		t.Errorf("status %+v, %v", s, err)
	}
}

func TestStartWithLockedImageReturnsErrInUse(t *testing.T) {
	b := newTestbed(t)
	b.start(t, b.spec(100))
	_, err := Start(t.Context(), b.spec(101), b.group(101))
	wantKind(t, err, storage.ErrInUse, "disk image "+b.disk+" of guest 101 is in use by another process")
	b.wantNothingLeft(t, 101)
}

func TestAnImageIsStillLockedWhileItsGuestIsFrozen(t *testing.T) {
	b := newTestbed(t)
	p := b.start(t, b.spec(100))
	freeze(t, b.group(100))
	_, err := Start(t.Context(), b.spec(101), b.group(101))
	wantKind(t, err, storage.ErrInUse, "in use")
	if err := p.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	b.start(t, b.spec(101))
}

func freeze(t *testing.T, dir string) {
	t.Helper()
	group := sys.Cgroup(dir)
	if err := group.Freeze(); err != nil {
		t.Fatal(err)
	}
	testutil.Eventually(t, "the cgroup is frozen", func() bool {
		frozen, err := group.Frozen()
		return frozen && err == nil
	})
}

func TestFrozenGuestDoesNotBlockCallers(t *testing.T) {
	t.Parallel() // mostly waits for qmpTimeout
	b := newTestbed(t)
	p := b.start(t, b.spec(100))
	freeze(t, b.group(100))
	_, err := p.Status(t.Context())
	wantKind(t, err, model.ErrUnavailable, "is not responding")
	// A restarted agent (Sauh's per-node service) can still adopt and kill it.
	p.Close()
	fresh := b.adopt(t, 100)
	if err := fresh.Cleanup(); !errors.Is(err, model.ErrBusy) {
		t.Errorf("Cleanup of a frozen guest: %v", err)
	}
	if err := fresh.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	waitDone(t, fresh)
	if err := fresh.Cleanup(); err != nil {
		t.Fatal(err)
	}
	b.wantNothingLeft(t, 100)
}

func TestAFrozenCgroupRefusesAStart(t *testing.T) {
	b := newTestbed(t)
	group := sys.Cgroup(b.group(100))
	if err := errors.Join(group.Create(), group.Freeze()); err != nil {
		t.Fatal(err)
	}
	_, err := Start(t.Context(), b.spec(100), string(group))
	wantKind(t, err, model.ErrUnavailable, "its cgroup is frozen")
	b.wantNothingLeft(t, 100)
	// The guard (the node's self-fencing daemon) may also freeze the cgroup after the check. That must block only this
	// start.
	_, err = launch(deadline(t, 500*time.Millisecond), b.spec(100), string(group))
	wantKind(t, err, model.ErrUnavailable, "timed out starting QEMU")
	if populated, err := group.Populated(); err != nil || populated {
		t.Errorf("populated %v, %v", populated, err)
	}
}

func TestAStartKeepsTheGuardsMarkOnTheCgroup(t *testing.T) {
	b := newTestbed(t)
	group := sys.Cgroup(b.group(100))
	p := b.start(t, b.spec(100))
	if err := errors.Join(p.Kill(t.Context()), group.SetMark("sauh.test", []byte("kept"))); err != nil {
		t.Fatal(err)
	}
	// The first start removes the dead guest's leftovers and fails, and the second succeeds.
	bad := b.spec(100)
	bad.Extra = []string{"-device", "nonsense"}
	if _, err := Start(t.Context(), bad, string(group)); err == nil {
		t.Fatal("it started")
	}
	b.start(t, b.spec(100))
	if value, ok, err := group.Mark("sauh.test"); err != nil || !ok || string(value) != "kept" {
		t.Errorf("mark %q %v %v", value, ok, err)
	}
}

func TestThawedGuestRespondsAgain(t *testing.T) {
	b := newTestbed(t)
	p := b.start(t, b.spec(100))
	freeze(t, b.group(100))
	if _, err := p.Status(deadline(t, 200*time.Millisecond)); !errors.Is(err, model.ErrUnavailable) {
		t.Errorf("frozen: %v", err)
	}
	if err := sys.Cgroup(b.group(100)).Thaw(); err != nil {
		t.Fatal(err)
	}
	if s, err := p.Status(t.Context()); err != nil || s.Status != "prelaunch" {
		t.Errorf("thawed: %+v %v", s, err)
	}
}

func TestFailedStartLeavesNothing(t *testing.T) {
	b := newTestbed(t)
	for name, c := range map[string]struct {
		change func(*Spec)
		kind   error
		part   string
	}{
		"image missing": {func(s *Spec) {
			s.Disks[0].Path = "/nowhere/x.raw"
		}, model.ErrNotFound, "virtio0: disk image /nowhere/x.raw does not exist"},
		"image not qcow2": {func(s *Spec) {
			s.Disks[0].Format = storage.QCOW2
		}, model.ErrUnavailable, "Image is not in qcow2 format"},
		"bridge missing": {func(s *Spec) {
			s.NICs = []NIC{{ID: "net0", Device: virtioNet, MAC: "BC:24:11:00:00:01", Bridge: "nobr0", Tap: "x"}}
		}, model.ErrNotFound, "net0: this node has no bridge nobr0"},
		"tap missing": {func(s *Spec) {
			s.NICs = []NIC{{ID: "net0", Device: virtioNet, MAC: "BC:24:11:00:00:01", Bridge: "lo", Tap: "notap0"}}
		}, model.ErrNotFound, "interface notap0 does not exist"},
		"machine unknown": {func(s *Spec) {
			s.Machine = "pc-i440fx-99.9"
		}, model.ErrInvalid, "does not support machine type pc-i440fx-99.9"},
		"bad argument": {func(s *Spec) {
			s.Extra = []string{"-device", "nonsense"}
		}, model.ErrUnavailable, "'nonsense' is not a valid device model name"},
		"too much memory": {func(s *Spec) { s.MemoryMiB = 1 << 30 }, model.ErrUnavailable, ""},
		"directory too long": {func(s *Spec) {
			s.RunDir = "/" + strings.Repeat("x", 100)
		}, model.ErrInvalid, "too long"},
	} {
		t.Run(name, func(t *testing.T) {
			s := b.spec(100)
			c.change(&s)
			_, err := Start(t.Context(), s, b.group(100))
			wantKind(t, err, c.kind, c.part)
			b.wantNothingLeft(t, 100)
		})
	}
	b.start(t, b.spec(100)) // the guest starts once the fault is fixed
}

// edit changes a guest's state file to simulate an agent crash.
func (b testbed) edit(t *testing.T, id model.VMID, change func(*state)) {
	t.Helper()
	text, err := os.ReadFile(runFile(b.runDir, id, suffixState))
	if err != nil {
		t.Fatal(err)
	}
	var st state
	if err := json.Unmarshal(text, &st); err != nil {
		t.Fatal(err)
	}
	change(&st)
	if err := writeState(st); err != nil {
		t.Fatal(err)
	}
}

func TestIncompleteStartIsKilled(t *testing.T) {
	b := newTestbed(t)
	p := b.start(t, b.spec(100))
	b.edit(t, 100, func(st *state) { st.Facts.PID, st.Facts.StartTicks = 0, 0 })
	_, err := Adopt(t.Context(), b.runDir, 100)
	wantKind(t, err, model.ErrNotFound, "is not running")
	waitDone(t, p)
	b.wantNothingLeft(t, 100)
}

func TestReusedPIDIsNotAdopted(t *testing.T) {
	b := newTestbed(t)
	p := b.start(t, b.spec(100))
	if err := p.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	for name, change := range map[string]func(*state){
		"another start time": func(st *state) { st.Facts.PID = os.Getpid() },
		"another boot":       func(st *state) { st.Facts.BootID = "another" },
	} {
		t.Run(name, func(t *testing.T) {
			st := state{Spec: b.spec(100), Facts: p.Facts()}
			change(&st)
			if err := writeState(st); err != nil {
				t.Fatal(err)
			}
			_, err := Adopt(t.Context(), b.runDir, 100)
			wantKind(t, err, model.ErrNotFound, "is not running")
			b.wantNothingLeft(t, 100)
		})
	}
}

func TestConcurrentStartsCreateOneProcess(t *testing.T) {
	b := newTestbed(t)
	type result struct {
		p   *Process
		err error
	}
	results := make(chan result, 2)
	for range 2 {
		go func() {
			p, err := Start(t.Context(), b.spec(100), b.group(100))
			results <- result{p, err}
		}()
	}
	started := 0
	for range 2 {
		if r := <-results; r.err == nil {
			started++
			defer r.p.Close()
		} else if !errors.Is(r.err, model.ErrBusy) {
			t.Errorf("got %v", r.err)
		}
	}
	if pids, err := sys.Cgroup(b.group(100)).Procs(); started != 1 || err != nil || len(pids) != 1 {
		t.Errorf("%d starts succeeded, processes %v %v", started, pids, err)
	}
}

func TestAnIncomingGuestWaitsForItsMigration(t *testing.T) {
	b := newTestbed(t)
	s := b.spec(100)
	s.Incoming = true
	if status, err := b.start(t, s).Status(t.Context()); err != nil || status.Status != "inmigrate" {
		t.Errorf("status %+v, %v", status, err)
	}
}

func TestTheConsoleShowsTheFirmware(t *testing.T) {
	b := newTestbed(t)
	_, err := Console(t.Context(), b.runDir, 100, "serial0")
	wantKind(t, err, model.ErrNotFound, "guest 100 has no serial0: ")
	p := b.start(t, b.spec(100))
	conn, err := Console(t.Context(), b.runDir, 100, "serial0")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if err := p.Continue(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := conn.SetReadDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	var seen strings.Builder
	for buf := make([]byte, 4096); !strings.Contains(seen.String(), "SeaBIOS"); {
		n, err := conn.Read(buf)
		if err != nil {
			t.Fatalf("%v after %q", err, seen.String())
		}
		seen.Write(buf[:n])
	}
	testutil.Eventually(t, "the log holds what the console showed", func() bool {
		log, err := os.ReadFile(p.Spec().SerialLog(0))
		return err == nil && strings.Contains(string(log), "SeaBIOS")
	})
}

func TestProbeFindsAndCachesAccelerator(t *testing.T) {
	testutil.Slow(t, "boots a guest with each accelerator")
	b := newTestbed(t)
	a, err := ProbeAccel(t.Context(), b.runDir)
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%s: %s", a.Name, a.Reason)
	if a.Name != KVM && a.Name != TCG || a.Reason == "" {
		t.Errorf("got %+v", a)
	}
	// Only a cached result has this marker.
	path := filepath.Join(b.runDir, "accel.cache")
	cache, err := os.ReadFile(path)
	if a.Name == TCG && errors.Is(err, os.ErrNotExist) && !strings.Contains(a.Reason, noKVM) {
		t.Skip("KVM fails here for a reason that is not cached")
	}
	marked := strings.Replace(string(cache), `"reason":"`, `"reason":"cached: `, 1)
	if err := errors.Join(err, os.WriteFile(path, []byte(marked), 0o600)); err != nil {
		t.Fatal(err)
	}
	if again, err := ProbeAccel(t.Context(), b.runDir); err != nil || again != (Accel{a.Name, "cached: " + a.Reason}) {
		t.Errorf("the second time: %+v, %v", again, err)
	}
	if left, _ := filepath.Glob(filepath.Join(b.runDir, "probe-*")); len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}
}

func TestCachedAcceleratorIsInvalidated(t *testing.T) {
	_, err := os.Stat("/dev/kvm")
	haveKVM := err == nil
	now := accelCache{QEMU: "10.0.2", Kernel: "6.1", BootID: "b1"}
	with := func(name, reason string) accelCache {
		c := now
		c.Accel, c.Conclusive = Accel{name, reason}, reason != "timed out"
		return c
	}
	otherBoot, otherQEMU, otherKernel := now, now, now
	otherBoot.BootID, otherQEMU.QEMU, otherKernel.Kernel = "b2", "10.1.0", "6.2"
	for _, c := range []struct {
		name       string
		have, want accelCache
		ok         bool
	}{
		{"tcg, KVM did not boot", with(TCG, "slow"), now, haveKVM},
		{"tcg, a timeout cached by an older version", with(TCG, "timed out"), now, false},
		{"tcg, no KVM there", with(TCG, noKVM), now, !haveKVM},
		{"tcg, another boot", with(TCG, "slow"), otherBoot, false},
		{"kvm", with(KVM, "booted"), now, haveKVM},
		{"kvm, another boot", with(KVM, "booted"), otherBoot, haveKVM},
		{"kvm, another QEMU", with(KVM, "booted"), otherQEMU, false},
		{"kvm, another kernel", with(KVM, "booted"), otherKernel, false},
	} {
		path := filepath.Join(t.TempDir(), "cache")
		text, err := json.Marshal(c.have)
		if err != nil || os.WriteFile(path, text, 0o600) != nil {
			t.Fatal(err)
		}
		if _, ok := cachedAccel(path, c.want); ok != c.ok {
			t.Errorf("%s: cache used = %v, want %v", c.name, ok, c.ok)
		}
	}
}

func TestProbeDiskMatchesItsSource(t *testing.T) {
	for _, tool := range []string{"as", "ld"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skip("needs " + tool)
		}
	}
	dir := t.TempDir()
	object, binary := filepath.Join(dir, "boot.o"), filepath.Join(dir, "boot.bin")
	for _, argv := range [][]string{
		{"as", "-o", object, "probe/boot.asm"},
		{"ld", "-m", "elf_x86_64", "-Ttext", "0x7c00", "--oformat", "binary", "-o", binary, object},
	} {
		if out, err := exec.CommandContext(t.Context(), argv[0], argv[1:]...).CombinedOutput(); err != nil {
			t.Skipf("needs an assembler for x86-64: %v %s", err, out)
		}
	}
	built, err := os.ReadFile(binary)
	if err != nil || string(built) != string(probeDisk) {
		t.Errorf("probe/boot.bin does not match probe/boot.asm (%v): assemble it again", err)
	}
}

func TestInstalledQEMUVersionAndMachineTypeAreResolved(t *testing.T) {
	newTestbed(t)
	version, err := QEMUVersion(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	machine, err := ResolveMachine(t.Context(), "pc")
	if err != nil || !strings.HasPrefix(machine, "pc-i440fx-") {
		t.Errorf("pc is %q, %v", machine, err)
	}
	t.Logf("QEMU %s, pc is %s", version, machine)
	if _, err := ResolveMachine(t.Context(), "pc-i440fx-99.9"); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("an unknown machine: %v", err)
	}
}

// zombies counts the unreaped children of this process.
func zombies(t *testing.T) (count int) {
	t.Helper()
	stats, err := filepath.Glob("/proc/[0-9]*/stat")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range stats {
		if text, err := os.ReadFile(name); err == nil &&
			strings.Contains(string(text), fmt.Sprintf(") Z %d ", os.Getpid())) {
			count++
		}
	}
	return count
}

func TestStartFailureAfterQMPConnectLeavesNothing(t *testing.T) {
	b := newTestbed(t)
	before := zombies(t)
	s := b.spec(100)
	both := pveconf.Limit{PerSecond: 1 << 20}
	s.Disks[0].Limits = pveconf.Limits{Bytes: both, ReadBytes: both}
	if _, err := Start(t.Context(), s, b.group(100)); err == nil ||
		!strings.Contains(err.Error(), "cannot be used at the same time") {
		t.Errorf("mutually exclusive limits: %v", err)
	}
	if after := zombies(t); after != before {
		t.Errorf("%d processes were not reaped", after-before)
	}
	b.wantNothingLeft(t, 100)
}
