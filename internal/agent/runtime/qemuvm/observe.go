package qemuvm

import (
	"context"
	"io"
	"time"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/vm/qemu"
)

var _ interface {
	guest.Meter
	guest.Addresser
	guest.Console
} = vmInstance{}

// reportTimeout keeps a QEMU that hangs from delaying the status and metrics of all guests.
const reportTimeout = 500 * time.Millisecond

func (i vmInstance) Describe(ctx context.Context, row *model.Guest) {
	p, spec := i.vm, i.vm.Spec()
	row.Machine, row.SPICE = spec.Machine, spec.ServesSPICE
	if spec.MemoryMiB > 0 { // the running values, which may differ from the configuration
		row.MemoryMiB, row.CPUs = spec.MemoryMiB, spec.CPUs()
	}
	if row.Frozen {
		row.QMPStatus = "frozen"
		return
	}
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	s, err := p.Status(ctx)
	if err != nil {
		return
	}
	row.QMPStatus = s.Status
	row.Use.DiskRead, row.Use.DiskWrite, _ = p.diskTraffic(ctx) // 0 on error
	if spec.HasBalloon() {
		row.BalloonMiB, _ = p.Balloon(ctx) // 0 on error
	}
	if c, err := p.QMP(ctx); err == nil {
		row.QEMU = c.Version().String()
	}
}

func (i vmInstance) Measure(ctx context.Context) guest.Reading {
	spec := i.vm.Spec()
	resident, _ := sys.ProcessMemory(i.vm.PID()) // 0 if it has just exited
	r := guest.Reading{CPUs: max(spec.CPUs(), 1), HostMemory: resident, Memory: min(resident, spec.MemoryMiB<<20)}
	if awake, known := i.vm.Entry.Awake(); awake || !known {
		ctx, cancel := context.WithTimeout(ctx, reportTimeout)
		defer cancel()
		read, written, err := i.vm.diskTraffic(ctx)
		r.DiskRead, r.DiskWrite, r.HasTraffic = read, written, err == nil
	}
	return r
}

// diskTraffic returns the total bytes that the guest has read and written.
func (p *VM) diskTraffic(ctx context.Context) (read, written int64, err error) {
	var disks []struct {
		Device string `json:"qdev"` // "" for a node without a device, such as a mirror target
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

// AddressQuery returns nil for a busy guest, whose task may need the guest agent.
func (i vmInstance) AddressQuery(busy bool) func(context.Context) ([]guest.Address, error) {
	if i.vm.Agent == nil || busy {
		return nil
	}
	return func(ctx context.Context) (out []guest.Address, err error) {
		all, err := i.vm.Agent.Interfaces(ctx)
		for _, nic := range all {
			for _, a := range nic.Addresses {
				out = append(out, guest.Address{MAC: nic.MAC, IP: a.IP})
			}
		}
		return out, err
	}
}

func (i vmInstance) Console(ctx context.Context, _ *pveconf.Guest, port string) (io.ReadWriteCloser, error) {
	spec := i.vm.Spec()
	return qemu.Console(ctx, spec.RunDir, spec.VMID, port)
}
