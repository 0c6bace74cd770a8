package nodestatus

import (
	"cmp"
	"context"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	corehealth "sauh.dev/sauh/internal/core/health"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/vm/qemu"
)

// RetryInterval is the time after which a guest that stands still for an I/O error makes its request again. Each time costs QEMU one
// request, and a person who made room on a full storage waits no longer than this.
const RetryInterval = 5 * time.Second

// halted has a guest that stands still for an I/O error go on once its storage takes what it writes: QEMU keeps the request that failed and makes it
// again when the guest is continued. Each error is a token in failed. It ends with ctx.
func (h *Health) halted(ctx context.Context, id model.VMID, p *qemuvm.VM, failed <-chan struct{}) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-failed:
		}
		for still := true; still; {
			state.Sleep(ctx, h.Retry)
			if ctx.Err() != nil {
				return
			}
			still = h.tryAgain(ctx, id, p)
		}
		p.Entry.SetDiskFaults()
		if p.Halted.Swap(false) {
			h.Log.Info("guest resumed after an I/O error", "vmid", id)
		}
	}
}

// tryAgain continues the guest if it stands still for an I/O error, and says whether it did, as far as is known.
func (h *Health) tryAgain(ctx context.Context, id model.VMID, p *qemuvm.VM) (still bool) {
	lost := h.lostLocks(ctx, p) // first, because it can block
	if h.Held(id) != "" || h.Settled(id, p.Entry) != nil {
		return true // whoever has it in hand may need it to stand still
	}
	s, err := p.Status(ctx)
	if err != nil || s.Status != "io-error" {
		return err != nil
	}
	if lost {
		const why = "the NFS server dropped the guest's locks while this node could not reach it"
		if err := h.Restart(ctx, id, p.Entry, why); err != nil {
			h.Log.Warn("cannot restart guest that has lost its NFS locks yet", "vmid", id, "err", err)
		}
	} else if err := p.Continue(ctx); err != nil {
		h.Log.Warn("cannot resume guest paused by an I/O error", "vmid", id, "err", err)
	}
	return true // the next look tells
}

// lostLocks reports whether no retry on the failed disk can succeed. It does not outlast ctx, even if the server hangs.
func (h *Health) lostLocks(ctx context.Context, p *qemuvm.VM) bool {
	failure, disks := p.Failure.Load(), p.Spec().Disks
	i := slices.IndexFunc(disks, func(d qemu.Disk) bool { return failure != nil && d.ID == failure.Disk })
	if i < 0 || failure.NoSpace {
		return false
	}
	lost := make(chan bool, 1)
	go func() { lost <- h.LostLocks(p.Facts().PID, disks[i].Path) }()
	select {
	case answer := <-lost:
		return answer
	case <-ctx.Done():
		return false
	}
}

// ioError takes in that a request of a guest's disk failed. The errors of requests that were made again are no news.
func (h *Health) ioError(id model.VMID, p *qemuvm.VM, i corehealth.Incident, failed chan<- struct{}) {
	stands := i.Action == "stop"
	if again := stands && p.Halted.Swap(true); !again {
		h.Log.Warn("guest disk I/O error", "vmid", id, "disk", i.Disk, "volume", i.Volume, "why", i.Reason, "action", i.Action)
	}
	if name, ok := state.VolumeStorage(i.Volume); ok && !i.NoSpace {
		h.watch.GuestError(name, id.String(), i.Reason)
	}
	if !stands {
		return
	}
	p.Failure.Store(&i)
	p.Entry.SetDiskFaults(guest.DiskFault{Key: i.Disk, Volume: i.Volume, Reason: cmp.Or(i.Reason, "I/O error")})
	if i.NoSpace && h.NoSpace != nil {
		h.NoSpace(id)
	}
	select {
	case failed <- struct{}{}:
	default: // it is looked after already
	}
}
