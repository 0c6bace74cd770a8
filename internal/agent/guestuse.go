package agent

import (
	"context"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
)

// cpuMeter is how many processors a guest uses, by the last two readings of its counter. The zero value is ready.
type cpuMeter struct {
	mu        sync.Mutex
	at, spent time.Duration // the last reading; guarded by mu
	rate      float64       // guarded by mu
}

// read takes in how much of the processors' time was spent at now, on the node's boot clock.
func (m *cpuMeter) read(now, spent time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.at != 0 && now > m.at && spent >= m.spent {
		m.rate = float64(spent-m.spent) / float64(now-m.at)
	}
	m.at, m.spent = now, spent
}

func (m *cpuMeter) processors() float64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.rate
}

// use is what the node itself sees of a guest's process, without a word from QEMU.
func (p *proc) use() model.GuestUse {
	u := model.GuestUse{CPU: p.cpu.processors()}
	u.Memory, _ = sys.ProcessMemory(p.PID()) // it has just ended
	for _, n := range p.Spec().NICs {
		if n.Tap == "" {
			continue
		}
		toGuest, fromGuest := network.Traffic(n.Tap)
		u.NetIn, u.NetOut = u.NetIn+toGuest, u.NetOut+fromGuest
	}
	return u
}

// diskTraffic is what the guest has read and written in all, in bytes.
func (p *proc) diskTraffic(ctx context.Context) (read, written int64, err error) {
	var disks []struct {
		Device string `json:"qdev"` // "" for what serves no device, such as the target of a copy
		Stats  struct {
			Read    int64 `json:"rd_bytes"`
			Written int64 `json:"wr_bytes"`
		} `json:"stats"`
	}
	if err := p.Execute(ctx, "query-blockstats", nil, &disks); err != nil {
		return 0, 0, err
	}
	for _, d := range disks {
		if d.Device != "" {
			read, written = read+d.Stats.Read, written+d.Stats.Written
		}
	}
	return read, written, nil
}

// bootDiskSize is the size of the first disk in the boot order, or else of the first disk, in bytes.
func bootDiskSize(conf *pveconf.Guest) int64 {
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
