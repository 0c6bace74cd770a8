//go:build room

package vmtest

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/lab/image"
)

// lvmModules are those of device-mapper with thin pools, and of disks that are files.
func lvmModules() []string {
	return strings.Fields(hostModules + `loop crc32c_generic libcrc32c dm_mod dm_bufio dm_persistent_data dm_bio_prison dm_thin_pool`)
}

// sameOnEveryStorage are tests of storagetest that pass, too, but say little of LVM: emulated they would take longer than all others together. Of volumes without a
// thin pool those run that concern their own commands.
const sameOnEveryStorage = "PassesTheSuite/(AnAllocation|AName|Bad|Strange|WhatDoes|Many|OneName|AnImport|AGuestCanUse|AVolumeLarger|Capacity|AStorage|AnEnded|APill|ABaseIs|AVolumeIsCopied|AVolumeThat)" +
	"|LVMPassesTheSuite/AVolumeGoes"

// The tests of storage/lvm run in a machine whose kernel has device-mapper. Where this one has it, too, they have run already.
func TestTheLVMDriverWorksWithARealKernel(t *testing.T) {
	t.Parallel()
	if devices, err := os.ReadFile("/proc/devices"); err == nil && strings.Contains(string(devices), "device-mapper") {
		t.Skip("this machine has device-mapper: go test ./internal/storage/lvm has tried all")
	}
	if _, err := exec.LookPath("lvm"); err != nil {
		t.Skip("needs lvm2 and thin-provisioning-tools: run `sudo make test`")
	}
	init := compile(t, "build", "sauh.dev/sauh/test/vm/init")
	tests := compile(t, "test", "-c", "sauh.dev/sauh/internal/storage/lvm")
	said := passes(t, 2, image.DirectOptions{Kernel: image.StandardKernel, Modules: lvmModules(), Init: init, Programs: map[string]string{"tests": tests}}, "-test.skip="+sameOnEveryStorage)
	if !strings.Contains(said, "--- PASS: TestLVMThinPassesTheSuite/AVolumeGoesBack") {
		t.Error("the machine could not try LVM")
	}
}
