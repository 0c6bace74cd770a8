//go:build lab

package vmtest

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/lab/image"
)

// lvmModules are the kernel modules for device-mapper with thin pools and for loop devices.
func lvmModules() []string {
	return strings.Fields(
		hostModules + `loop crc32c_generic libcrc32c dm_mod dm_bufio dm_persistent_data dm_bio_prison dm_thin_pool`,
	)
}

// genericStorageTests matches the storagetest cases to skip. They pass but are not specific to LVM, and under emulation
// would take longer than all others together. For thick volumes, only the cases that use their own commands run.
const genericStorageTests = "PassesTheSuite/(Unnamed|DuplicateName|Bad|Malformed|Missing|Many|OneName|AnImport|" +
	"AGuestCanUse|AVolumeLarger|Capacity|Cancelled|FenceMarker|ABaseIs|AVolumeIsCopied|TruncatedStream)|" +
	"LVMPassesTheSuite/(VolumeRollsBack|VolumeIsSent)"

// Runs the tests of storage/lvm in a VM whose kernel has device-mapper. If the host has it too, they have already run
// there.
func TestTheLVMDriverWorksWithARealKernel(t *testing.T) {
	t.Parallel()
	if devices, err := os.ReadFile("/proc/devices"); err == nil && strings.Contains(string(devices), "device-mapper") {
		t.Skip("this machine has device-mapper: go test ./internal/storage/lvm covers the driver")
	}
	if _, err := exec.LookPath("lvm"); err != nil {
		t.Skip("needs lvm2 and thin-provisioning-tools: run `sudo make test`")
	}
	init := compile(t, "build", "sauh.dev/sauh/test/vm/init")
	tests := compile(t, "test", "-c", "sauh.dev/sauh/internal/storage/lvm")
	printed := runInVM(t, 2, image.DirectOptions{
		Kernel: image.StandardKernel, Modules: lvmModules(), Init: init, Programs: map[string]string{"tests": tests},
	}, "-test.skip="+genericStorageTests)
	if !strings.Contains(printed, "--- PASS: TestLVMThinPassesTheSuite/VolumeRollsBack") {
		t.Error("the LVM tests did not run in the machine")
	}
}

// containerModules are the kernel modules for a container's volumes, in dependency order.
const containerModules = " loop crc32c_generic fuse crc16 mbcache jbd2 ext4 "

func TestContainersRunOnThinLVM(t *testing.T) {
	t.Parallel()
	init := compile(t, "build", "sauh.dev/sauh/test/vm/init")
	tests := compile(t, "test", "-c", "-tags", "vm", "sauh.dev/sauh/test/vm/containers")
	printed := runInVM(t, 2, image.DirectOptions{
		Kernel: image.StandardKernel, Modules: append(lvmModules(), strings.Fields(containerModules)[2:]...),
		Init:     init,
		Programs: map[string]string{"tests": tests},
	}, "-test.run=LVM")
	if !strings.Contains(printed, "--- PASS: Test") {
		t.Error("the test did not run in the machine")
	}
}
