//go:build lab

package labtest

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/testutil"
)

// MustHave waits until the guest's kernel uses that many CPUs and about that much memory.
func (g *guest) MustHave(cpus, mib int) {
	g.r.t.Helper()
	g.r.Eventually(fmt.Sprintf("guest %d uses %d CPUs and %d MiB", g.id, cpus, mib), waitTimeout, func() error {
		st, err := g.Stats()
		// the kernel reserves some
		if err == nil && (st.CPUs != cpus || st.MemoryMiB > mib || st.MemoryMiB < mib-mib/5) {
			err = fmt.Errorf("it has %d and %d MiB", st.CPUs, st.MemoryMiB)
		}
		return err
	})
}

// sizes returns QEMU's report of the guest's CPUs and memory modules.
func (g *guest) sizes() string {
	g.r.t.Helper()
	var lines []string
	for _, what := range []string{"hotpluggable-cpus", "memory-devices"} {
		for line := range strings.Lines(g.r.Must("n3", "vm monitor "+g.id.String()+" info "+what).out) {
			// differs on a migration target, which starts with these devices
			if !strings.Contains(line, "hotplugged:") {
				lines = append(lines, strings.TrimSpace(line))
			}
		}
	}
	return strings.Join(lines, "\n")
}

func TestCPUAndMemoryHotplugAcrossMigration(t *testing.T) {
	r := open(t)
	g := r.Guest(142)
	g.params = map[string]string{
		"cores": "3", "vcpus": "1", "hotplug": "cpu,disk,memory,network", "numa": "1", "memory": "1024",
		"machine": "q35",
	}
	g.WithSnapshots().On("n1")
	g.MustHave(1, 1024)
	// Linux uses hotplugged vCPUs only under a hypervisor that it knows, which QEMU's emulation is not.
	online := func(plugged int) int { return plugged }
	if testutil.Value(r.API("n1").NodeInfo(r.ctx(waitTimeout), "n1"))(t).Accel != "kvm" {
		t.Log("without KVM, only QEMU's view of the hotplugged vCPUs is checked")
		online = func(int) int { return 1 }
	}
	r.Must("n1", "vm set 142 --vcpus 2 --memory 1536")
	g.MustHave(online(2), 1536)
	r.Must("n1", "vm snapshot 142 grown --vmstate")
	boot := g.MustRespond(waitTimeout).BootID
	sizes := g.sizes()
	if !strings.Contains(sizes, "cpu2") || !strings.Contains(sizes, "dimm0") {
		t.Fatalf("the machine has\n%s", sizes)
	}
	for _, route := range [][2]string{{"n1", "n2"}, {"n2", "n1"}} {
		g.Migrate(route[0], route[1], true)
		g.MustHave(online(2), 1536)
		if diff := cmp.Diff(sizes, g.sizes()); diff != "" {
			t.Errorf("on %s (-before +after):\n%s", route[1], diff)
		}
	}
	r.Must("n1", "vm set 142 --vcpus 3")
	g.MustHave(online(3), 1536)
	r.Must("n1", "vm set 142 --vcpus 1 --memory 1024")
	g.MustHave(1, 1024)
	r.Must("n1", "vm rollback 142 grown")
	g.MustHave(online(2), 1536)
	if now := g.MustRespond(waitTimeout).BootID; now != boot {
		t.Errorf("the guest rebooted during the migration: %s, previously %s", now, boot)
	}
}

// No lab node is short of memory, so a guest without memory shares simulates one under memory pressure. The same
// control loop sets the balloon in both cases.
func TestBalloonShrinksAndRestoresGuestMemory(t *testing.T) {
	r := open(t)
	g := r.Guest(143)
	g.params = map[string]string{"memory": "640", "balloon": "256"}
	g.On("n1")
	g.MustHave(1, 640)
	r.Must("n1", "vm set 143 --set shares=0")
	g.MustHave(1, 256)
	r.Eventually("the guest's status shows it", waitTimeout, func() error {
		if out := r.Must("n2", "vm status 143").out; !strings.Contains(out, "256.0 MiB after ballooning") {
			return errors.New(out)
		}
		return nil
	})
	r.Must("n1", "vm set 143 --balloon 448")
	g.MustHave(1, 448)
	g.Migrate("n1", "n2", true)
	g.MustHave(1, 448)
	r.Must("n1", "vm set 143 --delete balloon")
	g.MustHave(1, 640)
}
