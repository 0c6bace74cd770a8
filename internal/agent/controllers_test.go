//go:build vm

package agent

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

	corememory "sauh.dev/sauh/internal/core/memory"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/vm/qemu"
)

// These need cgroups with controllers, and a machine of their own with one processor: test/vm boots it. A guest is any process in a guest's cgroup here.

const cgroups = "/sys/fs/cgroup"

// heldNode is a node whose guests are weighed, with a cgroup for each of them.
func heldNode(t *testing.T, guests ...model.VMID) *nodeMemory {
	t.Helper()
	n := newNodeMemory(nodeMemoryDeps{paths: Paths{CgroupRoot: cgroups}, log: slog.New(slog.NewTextHandler(t.Output(), nil))})
	n.weigh()
	for _, id := range guests {
		held(t, sys.Cgroup(n.paths.cgroupOf(id.String())))
	}
	return n
}

// held makes a cgroup that ends with the test, and with it what runs there.
func held(t *testing.T, group sys.Cgroup) {
	t.Helper()
	must(t, group.Create())
	t.Cleanup(func() {
		must(t, group.Kill())
		must(t, group.WaitEmpty(context.Background()))
		must(t, group.Remove())
	})
}

// runIn starts a shell's command in a cgroup.
func runIn(t *testing.T, group sys.Cgroup, command string) *exec.Cmd {
	t.Helper()
	dir, err := os.Open(string(group))
	must(t, err)
	defer dir.Close()
	cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", command)
	cmd.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(dir.Fd())}
	must(t, cmd.Start())
	return cmd
}

const always = "while :; do :; done"

// happened is how often something has happened to the memory of a cgroup.
func happened(t *testing.T, group sys.Cgroup, name string) int {
	t.Helper()
	text := string(must1(os.ReadFile(filepath.Join(string(group), "memory.events")))(t))
	_, rest, _ := strings.Cut("\n"+text, "\n"+name+" ")
	count, _, _ := strings.Cut(rest, "\n")
	return must1(strconv.Atoi(count))(t)
}

// share is the part of the processor that each cgroup gets over some seconds.
func share(t *testing.T, groups ...sys.Cgroup) []float64 {
	t.Helper()
	<-time.After(time.Second) // until the scheduler has settled
	out := make([]float64, len(groups))
	began := time.Now()
	for i, g := range groups {
		out[i] = -must1(g.CPUTime())(t).Seconds()
	}
	<-time.After(5 * time.Second)
	took := time.Since(began).Seconds()
	for i, g := range groups {
		out[i] = (out[i] + must1(g.CPUTime())(t).Seconds()) / took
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

func TestTheKernelGivesTheNodesOwnProgramsMoreOfTheProcessorsThanGuests(t *testing.T) {
	n := heldNode(t, 100)
	guest, own := sys.Cgroup(n.paths.cgroupOf("100")), sys.Cgroup(filepath.Join(cgroups, "system.slice"))
	held(t, own)
	runIn(t, guest, always)
	within(t, "a guest alone", share(t, guest)[0], 0.8, 1.05)
	runIn(t, own, always)
	got := share(t, guest, own)
	within(t, fmt.Sprintf("a guest beside one of the node's programs, as %d to 100", guestsWeight), got[0]/got[1], 0.1, 0.3)
}

func TestTheKernelKeepsToTheCPUWeightAndTheLimitOfAGuest(t *testing.T) {
	n := heldNode(t, 100, 101)
	heavy, light := sys.Cgroup(n.paths.cgroupOf("100")), sys.Cgroup(n.paths.cgroupOf("101"))
	must(t, heavy.ShareCPU(0, 300))
	must(t, light.ShareCPU(0, 100))
	runIn(t, heavy, always)
	runIn(t, light, always)
	got := share(t, heavy, light)
	within(t, "cpuunits 300 beside 100", got[0]/got[1], 2.2, 4)
	must(t, heavy.ShareCPU(0.25, 300))
	within(t, "cpulimit 0.25", share(t, heavy)[0], 0.15, 0.3)
}

func TestTheKernelSlowsAGuestDownThatTakesTooMuchMemoryAndEndsItIfThatDoesNotHelp(t *testing.T) {
	n := heldNode(t, 100)
	group := sys.Cgroup(n.paths.cgroupOf("100"))
	const eats = "exec tail /dev/zero" // looks for the end of a line that has none
	must(t, boundMemory(group, qemu.Spec{VMID: 100}, 0))
	want := corememory.BoundOf(0, false)
	greedy := runIn(t, group, eats)
	for happened(t, group, "high") == 0 {
		<-time.After(100 * time.Millisecond)
	}
	text := must1(os.ReadFile(filepath.Join(string(group), "memory.current")))(t)
	if has := must1(strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64))(t) >> 20; has < want.Slowed-64 || has > want.Slowed+256 {
		t.Errorf("it is slowed down with %d MiB, want %d", has, want.Slowed)
	}
	must(t, greedy.Process.Kill())
	_ = greedy.Wait()

	must(t, group.BoundMemory(64<<20, 64<<20))
	if err := runIn(t, group, eats).Wait(); err == nil || happened(t, group, "oom_kill") != 1 {
		t.Errorf("with more than its bound it ended by itself: %v", err)
	}
}
