package guest

import (
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/pveconf"
)

// CPUMeter computes the number of CPUs that a guest uses from the last two readings of its CPU time. The zero value is
// ready to use.
type CPUMeter struct {
	mu        sync.Mutex
	at, spent time.Duration // the last reading; guarded by mu
	rate      float64       // guarded by mu
}

// Record adds a reading: the total CPU time spent until now, on the node's boot clock.
func (m *CPUMeter) Record(now, spent time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.at != 0 && now > m.at && spent >= m.spent {
		m.rate = float64(spent-m.spent) / float64(now-m.at)
	}
	m.at, m.spent = now, spent
}

func (m *CPUMeter) cpus() float64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.rate
}

// BootDiskSize returns the size in bytes of the first disk in the boot order, or else of the first disk.
func BootDiskSize(conf *pveconf.Guest) int64 {
	disks := slices.DeleteFunc(conf.Disks(), func(d pveconf.Disk) bool { return d.CDROM })
	if len(disks) == 0 {
		return 0
	}
	for _, key := range conf.BootOrder() {
		if i := slices.IndexFunc(disks, func(d pveconf.Disk) bool { return d.Key == key }); i >= 0 {
			return disks[i].Size
		}
	}
	return disks[0].Size
}
