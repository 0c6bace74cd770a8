//go:build lab && machines

package machines

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
)

func guestRunsAndMigratesUnderKVM(t *testing.T) {
	s := startCluster(t)
	n1, n2 := s.nodes[0], s.nodes[1]
	s.addNFS()
	check := s.expectNoFencing()
	g := n1.createGuest(100, "nas", "--set cpulimit=0.8 --set cpuunits=200")
	wantLimits := func(m *machine) {
		t.Helper()
		g.wantKVM(m)
		limits := strings.Split(m.run("cd "+g.cgroup()+"; cat cpu.max cpu.weight memory.max"), "\n")
		memory, _ := strconv.Atoi(limits[2]) // "max" counts as 0
		if limits[0] != "80000 100000" || limits[1] != "200" || memory < 192<<20 {
			t.Errorf("cpu.max, cpu.weight and memory.max on %s are %q", m.name, limits)
		}
	}
	g.awaitWrites()
	wantLimits(n1)
	for _, hop := range [][2]*machine{{n1, n2}, {n2, n1}} {
		t.Log(
			hop[0].run(
				fmt.Sprintf("sauh vm migrate %d --to %s --online >log 2>&1 || { cat log; false; }; tail -n 1 log",
					g.id, hop[1].name),
			),
		)
		g.awaitWrites()
		wantLimits(hop[1])
		hop[0].until("the source's cgroup to be removed", "test ! -e "+g.cgroup())
	}
	s.nodes[2].until("the idle node to mount the storage too", "grep /mnt/pve/nas /proc/mounts")
	g.verify(1)
	check()
	report, _ := n1.try("sauh doctor") // warnings about the emulated hardware are expected
	t.Log(report)
}
