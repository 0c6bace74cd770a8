//go:build vm

package guest_test

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	corememory "sauh.dev/sauh/internal/core/memory"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

// These tests need cgroup controllers and a dedicated machine with one CPU, which test/vm boots. Any process in a
// guest's cgroup stands in for the guest.

const cgroups = "/sys/fs/cgroup"

// weightedNode sets up the CPU weights of a node, and a cgroup for each guest.
func weightedNode(t *testing.T, guests ...model.VMID) *guest.Memory {
	t.Helper()
	n := guest.NewMemory(guest.MemoryDeps{
		Paths: nodeconfig.Paths{CgroupRoot: cgroups}, Log: slog.New(slog.NewTextHandler(t.Output(), nil)),
	})
	n.SetupCgroups()
	for _, id := range guests {
		createCgroup(t, sys.Cgroup(n.Paths.CgroupOf(id.String())))
	}
	return n
}

// createCgroup creates a cgroup that is killed and removed when the test ends.
func createCgroup(t *testing.T, group sys.Cgroup) {
	t.Helper()
	testutil.Must(t, group.Create())
	t.Cleanup(func() {
		testutil.Must(t, group.Kill())
		testutil.Must(t, group.WaitEmpty(context.Background()))
		testutil.Must(t, group.Remove())
	})
}

// runIn starts a shell command in a cgroup.
func runIn(t *testing.T, group sys.Cgroup, command string) *exec.Cmd {
	t.Helper()
	dir, err := os.Open(string(group))
	testutil.Must(t, err)
	defer dir.Close()
	cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", command)
	cmd.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(dir.Fd())}
	testutil.Must(t, cmd.Start())
	return cmd
}

const busyLoop = "while :; do :; done"

// memoryEvents returns a counter from a cgroup's memory.events.
func memoryEvents(t *testing.T, group sys.Cgroup, name string) int {
	t.Helper()
	text := string(testutil.Value(os.ReadFile(filepath.Join(string(group), "memory.events")))(t))
	_, rest, _ := strings.Cut("\n"+text, "\n"+name+" ")
	count, _, _ := strings.Cut(rest, "\n")
	return testutil.Value(strconv.Atoi(count))(t)
}

// share measures each cgroup's share of the CPU over a few seconds.
func share(t *testing.T, groups ...sys.Cgroup) []float64 {
	t.Helper()
	<-time.After(time.Second) // until the scheduler has settled
	out := make([]float64, len(groups))
	began := time.Now()
	for i, g := range groups {
		out[i] = -testutil.Value(g.CPUTime())(t).Seconds()
	}
	<-time.After(5 * time.Second)
	took := time.Since(began).Seconds()
	for i, g := range groups {
		out[i] = (out[i] + testutil.Value(g.CPUTime())(t).Seconds()) / took
	}
	return out
}

func within(t *testing.T, what string, got, low, high float64) {
	t.Helper()
	t.Logf("%s: %.2f", what, got)
	if got < low || got > high {
		t.Errorf("%s: %.2f, want %.2f to %.2f", what, got, low, high)
	}
}

func TestTheKernelPrefersNodeServicesToGuests(t *testing.T) {
	n := weightedNode(t, 100)
	g, own := sys.Cgroup(n.Paths.CgroupOf("100")), sys.Cgroup(filepath.Join(cgroups, "system.slice"))
	createCgroup(t, own)
	runIn(t, g, busyLoop)
	within(t, "a single guest", share(t, g)[0], 0.8, 1.05)
	runIn(t, own, busyLoop)
	got := share(t, g, own)
	within(t, fmt.Sprintf("a guest competing with a node process at weights %d to 100", guest.GuestsWeight),
		got[0]/got[1], 0.1, 0.3)
}

func TestTheKernelEnforcesGuestCPUWeightAndLimit(t *testing.T) {
	n := weightedNode(t, 100, 101)
	heavy, light := sys.Cgroup(n.Paths.CgroupOf("100")), sys.Cgroup(n.Paths.CgroupOf("101"))
	testutil.Must(t, heavy.ShareCPU(0, 300))
	testutil.Must(t, light.ShareCPU(0, 100))
	runIn(t, heavy, busyLoop)
	runIn(t, light, busyLoop)
	got := share(t, heavy, light)
	within(t, "cpuunits 300 beside 100", got[0]/got[1], 2.2, 4)
	testutil.Must(t, heavy.ShareCPU(0.25, 300))
	within(t, "cpulimit 0.25", share(t, heavy)[0], 0.15, 0.3)
}

func TestTheKernelThrottlesAndThenKillsGuestOverMemoryLimit(t *testing.T) {
	n := weightedNode(t, 100)
	group := sys.Cgroup(n.Paths.CgroupOf("100"))
	const allocate = "exec tail /dev/zero" // buffers an endless line
	testutil.Must(t, qemuvm.LimitMemory(group, qemu.Spec{VMID: 100}, 0))
	want := corememory.LimitsOf(0, false)
	hog := runIn(t, group, allocate)
	for memoryEvents(t, group, "high") == 0 {
		<-time.After(100 * time.Millisecond)
	}
	text := testutil.Value(os.ReadFile(filepath.Join(string(group), "memory.current")))(t)
	if has := testutil.Value(strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64))(t) >> 20; has < want.High-64 ||
		has > want.High+256 {
		t.Errorf("the guest is throttled at %d MiB, want %d", has, want.High)
	}
	testutil.Must(t, hog.Process.Kill())
	_ = hog.Wait()

	testutil.Must(t, group.LimitMemory(64<<20, 64<<20))
	if err := runIn(t, group, allocate).Wait(); err == nil || memoryEvents(t, group, "oom_kill") != 1 {
		t.Errorf("the process was not OOM-killed above its limit: %v", err)
	}
}
