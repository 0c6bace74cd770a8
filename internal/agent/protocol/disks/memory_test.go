package disks

import (
	"testing"

	"sauh.dev/sauh/internal/core/units"
)

func TestSavedMemoryFitsItsVolumeAtAnyDirtyRate(t *testing.T) {
	for _, memory := range []int64{units.GiB, 16 * units.GiB, 1024 * units.GiB} {
		for percent := int64(0); percent <= 100; percent += 5 { // of the memory, in each pass
			var now memoryTransfer
			now.RAM.Total, now.RAM.Remaining, now.RAM.Rounds = memory, memory, 1
			for paused := false; now.RAM.Remaining > 0; now.RAM.Rounds++ {
				paused = paused || now.mustPause(memoryVolumeSize(memory))
				now.RAM.Transferred += now.RAM.Remaining + now.RAM.Remaining/512 // with the page headers
				if now.RAM.Remaining = 0; !paused {
					now.RAM.Remaining = memory * percent / 100
				}
			}
			if size := memoryVolumeSize(memory); now.RAM.Transferred > size {
				t.Errorf("%d %% of %d bytes: %d bytes are written to %d", percent, memory, now.RAM.Transferred, size)
			}
		}
	}
}
