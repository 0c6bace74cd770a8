package qemu

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

func TestMigrationKeepsLayout(t *testing.T) {
	here := smallSpec()
	here.Machine = withLayout("pc-i440fx-9.2")
	for _, c := range []struct {
		machine string
		panics  bool
	}{
		{"pc-i440fx-9.2", false}, // started by a version without layouts
		{"pc-i440fx-9.2+sauh1", true},
	} {
		there := here
		there.Machine = c.machine
		got, err := Relocate(t.Context(), there, "/run/two", TCG, node1{})
		if err != nil {
			t.Fatal(err)
		}
		if got.Machine != c.machine {
			t.Errorf("machine type %s after the migration, %s before", got.Machine, c.machine)
		}
		argv := strings.Join(Argv(got), " ")
		if strings.Contains(argv, "pvpanic") != c.panics || strings.Contains(argv, "-action") != c.panics {
			t.Errorf("%s: %s", c.machine, argv)
		}
		if i := slices.Index(Argv(got), "-machine"); Argv(got)[i+1] != "pc-i440fx-9.2,graphics=off" {
			t.Errorf("QEMU is given the machine type %s", Argv(got)[i+1])
		}
	}
}

func TestUnknownLayoutIsRefused(t *testing.T) {
	here := smallSpec()
	for _, machine := range []string{
		"pc-i440fx-9.2+sauh99", "pc-i440fx-9.2+sauh0", "pc-i440fx-9.2+sauh01", "pc-i440fx-9.2+sauhx",
		"pc-i440fx-9.2+sauh",
	} {
		here.Machine = machine
		if _, err := Relocate(t.Context(), here, "/run/two", TCG, node1{}); !errors.Is(err, model.ErrInvalid) {
			t.Errorf("%s: %v", machine, err)
		}
	}
}

// The first version compares only the machine names before a migration.
func TestLayoutsHaveDifferentMachineNames(t *testing.T) {
	if withLayout("pc-i440fx-9.2") == "pc-i440fx-9.2" {
		t.Error("different layouts have the same machine name")
	}
}

func TestNICsGetAQueuePerVCPUOnlyAtAStartInAnUpgradedCluster(t *testing.T) {
	const nic = "net0: virtio=BC:24:11:00:00:01,bridge=vmbr0"
	started := func(h Host, text string) Spec {
		g := testutil.Value(pveconf.ParseGuest([]byte("machine: pc-i440fx-9.2\n" + text + "\n")))(t)
		return testutil.Value(FromConfig(t.Context(), 100, g, "/run/one", TCG, oneImage{host: h}))(t)
	}
	four, older := started(Host{}, "cores: 4\n"+nic), started(Host{OlderPeers: true}, "cores: 4\n"+nic)
	migrated := func(s Spec) Spec { return testutil.Value(Relocate(t.Context(), s, "/run/two", TCG, node1{}))(t) }
	resumed := func(s, saved Spec) Spec {
		return testutil.Value(s.ForSavedState(t.Context(), saved.Machine, "", node1{}))(t)
	}
	for name, c := range map[string]struct {
		s              Spec
		layout, queues int
	}{
		"one vCPU":              {started(Host{}, nic), 2, 1},
		"four vCPUs":            {four, 4, 4},
		"many vCPUs":            {started(Host{}, "cores: 32\n"+nic), 4, 8},
		"unplugged vCPUs":       {started(Host{}, "cores: 4\nvcpus: 1\nhotplug: cpu\n"+nic), 5, 4},
		"configured":            {started(Host{}, "cores: 4\n"+nic+",queues=1"), 4, 1},
		"another model":         {started(Host{}, "cores: 4\nnet0: e1000=BC:24:11:00:00:01,bridge=vmbr0"), 4, 1},
		"no bridge":             {started(Host{}, "cores: 4\nnet0: virtio=BC:24:11:00:00:01"), 4, 1},
		"during an upgrade":     {older, 2, 1},
		"migrated":              {migrated(four), 4, 4},
		"migrated with one":     {migrated(older), 2, 1},
		"saved with one":        {resumed(four, older), 2, 1},
		"saved with all queues": {resumed(older, four), 4, 4},
	} {
		args := Argv(c.s)
		if c.s.layout() != c.layout || c.s.NICQueues(c.s.NICs[0]) != c.queues ||
			mentions(args, fmt.Sprint(",queues=", c.queues)) != (c.queues > 1) {
			t.Errorf("%s: want layout %d and %d queues, got %s: %s", name, c.layout, c.queues, c.s.Machine, args)
		}
	}
}
