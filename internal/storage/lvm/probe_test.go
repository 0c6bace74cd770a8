package lvm_test

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage/lvm"
)

func TestProbeRequiresAllPhysicalVolumes(t *testing.T) {
	needLVM(t)
	one, removeOne := disk(t, 32*units.MiB)
	defer removeOne()
	two, removeTwo := disk(t, 32*units.MiB)
	name := fmt.Sprintf("sauhprobe%d", os.Getpid())
	must(t, "vgcreate", "--yes", name, one, two)
	defer func() {
		_, _ = run("vgreduce", "--removemissing", name)
		_, _ = run("vgremove", "--yes", "--force", name)
	}()
	if err := lvm.Probe(t.Context(), lvm.Scheme+name); err != nil {
		t.Error(err)
	}
	removeTwo()
	if err := lvm.Probe(t.Context(), lvm.Scheme+name); err == nil ||
		!strings.Contains(err.Error(), "1 of the physical volumes in volume group "+name+" are missing") {
		t.Errorf("without one of its disks: %v", err)
	}
	if err := lvm.Probe(t.Context(), lvm.Scheme+"none"); err == nil || !strings.Contains(err.Error(), "not found") {
		t.Errorf("a missing volume group: %v", err)
	}
}
