package hostinfo

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/api"
)

func TestCPUsAreCountedBySocket(t *testing.T) {
	one := "model name\t: Xeon\ncpu MHz\t\t: 2100.000\nphysical id\t: 0\ncpu cores\t: 8\n\n"
	other := "model name\t: Xeon\ncpu MHz\t\t: 2100.000\nphysical id\t: 1\ncpu cores\t: 8\n\n"
	want := api.Machine{CPUModel: "Xeon", MHz: "2100.000", Sockets: 2, Cores: 8, Load: []string{"0.00", "0.00", "0.00"}}
	if diff := cmp.Diff(want, parseCPUInfo(one+one+other)); diff != "" {
		t.Error(diff)
	}
	if m := parseCPUInfo("model name\t: QEMU\n"); m.Sockets != 1 || m.Cores < 1 {
		t.Errorf("without a topology there are %d sockets of %d cores", m.Sockets, m.Cores)
	}
}

func TestMachineIsDescribed(t *testing.T) {
	m := thisMachine()
	if m.Root.Total <= 0 || m.Root.Used <= 0 || m.Kernel == "" || len(m.Load) != 3 {
		t.Errorf("got %+v", m)
	}
}
