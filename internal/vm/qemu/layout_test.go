package qemu

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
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
