package guest

import "fmt"

// The values of model.Guest.QMPStatus for a guest with a [DiskFault].
const (
	StatusIOError  = "io-error"
	StatusReadOnly = "read-only"
)

// DiskFault is a fault on a running guest's disk.
type DiskFault struct {
	Key, Volume string
	// ReadOnly means that the kernel has made a container's file system read-only. Otherwise the guest's requests wait
	// for the storage, because of Reason.
	ReadOnly bool
	Reason   string
}

func (f DiskFault) String() string {
	if f.ReadOnly {
		return fmt.Sprintf("%s (%s) is read-only after a file system error", f.Key, f.Volume)
	}
	return fmt.Sprintf("%s (%s) waits for its storage: %s", f.Key, f.Volume, f.Reason)
}

// DiskFaults returns the faults that the goroutine that monitors the guest has last reported.
func (p *Process) DiskFaults() []DiskFault {
	if all := p.diskFaults.Load(); all != nil {
		return *all
	}
	return nil
}

// SetDiskFaults replaces the guest's disk faults. The goroutine that monitors the guest calls it.
func (p *Process) SetDiskFaults(all ...DiskFault) { p.diskFaults.Store(&all) }

// DiskStatus returns StatusIOError, StatusReadOnly, or "" for a guest without a fault.
func (p *Process) DiskStatus() (status string) {
	for _, f := range p.DiskFaults() {
		if !f.ReadOnly {
			return StatusIOError
		}
		status = StatusReadOnly
	}
	return status
}
