package guest

import (
	"fmt"
	"time"

	"sauh.dev/sauh/internal/lab/guest/ledger"
)

// twin is a ledger on two disks: each record is written to the second when the first has it, so what both have says whether they are of one moment.
type twin struct {
	ledger.Device
	second ledger.Device
}

// WriteAt implements ledger.Device.
func (t twin) WriteAt(p []byte, off int64) (int, error) {
	n, err := t.Device.WriteAt(p, off)
	if err == nil {
		_, err = t.second.WriteAt(p, off)
	}
	return n, err
}

// alike refuses disks of different moments. After a power cut the second may lack the newest record, the last one, and gets it. buf as for ledger.Open.
func (t twin) alike(last uint64, size int64, buf []byte) error {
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
