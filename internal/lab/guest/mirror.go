package guest

import (
	"fmt"
	"time"

	"sauh.dev/sauh/internal/lab/guest/ledger"
)

// mirroredDevice stores the write verification records (see package ledger) on two disks. Each record is written to the
// second disk after the first, so comparing them shows whether they are from the same point in time.
type mirroredDevice struct {
	ledger.Device
	second ledger.Device
}

// WriteAt implements ledger.Device.
func (t mirroredDevice) WriteAt(p []byte, off int64) (int, error) {
	n, err := t.Device.WriteAt(p, off)
	if err == nil {
		_, err = t.second.WriteAt(p, off)
	}
	return n, err
}

// checkConsistent fails if the disks are from different points in time. After a power loss the second disk may lack the
// last record, which is then copied to it. buf is the scratch buffer of ledger.Open.
func (t mirroredDevice) checkConsistent(last uint64, size int64, buf []byte) error {
	other, err := ledger.Open(t.second, size, ledger.BootID{}, time.Now, buf)
	if err != nil || other.Last() == last {
		return err
	}
	if other.Last()+1 != last {
		return fmt.Errorf("the disks are inconsistent: the first has %d records, the second %d", last, other.Last())
	}
	slot, at := buf[:ledger.SlotSize], int64(last-1)*ledger.SlotSize //nolint:gosec // a slot of the device
	if _, err = t.Device.ReadAt(slot, at); err == nil {
		_, err = t.second.WriteAt(slot, at)
	}
	return err
}
