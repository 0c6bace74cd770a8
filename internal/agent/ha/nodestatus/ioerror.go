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
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/vm/qemu"
)

// RetryInterval is how often a guest that is paused by an I/O error retries its request. Each retry costs one request,
// and the guest resumes within this time after space is freed on a full storage.
const RetryInterval = 5 * time.Second

// resumeAfterErrors resumes a guest that an I/O error has paused, until its storage accepts the request. QEMU keeps the
// failed request and repeats it on each resume. failed signals each error. It returns when ctx is done.
func (h *Health) resumeAfterErrors(ctx context.Context, id model.VMID, p *qemuvm.VM, failed <-chan struct{}) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-failed:
		}
		for paused := true; paused; {
			if !wait.Sleep(ctx, h.Retry) {
				return
			}
			paused = h.tryResume(ctx, id, p)
		}
		p.Entry.SetDiskFaults()
		if p.Halted.Swap(false) {
			h.Log.Info("guest resumed after an I/O error", "vmid", id)
		}
	}
}

// tryResume resumes the guest if an I/O error has paused it, and reports whether it may still be paused.
func (h *Health) tryResume(ctx context.Context, id model.VMID, p *qemuvm.VM) (paused bool) {
	lost := h.lostLocks(ctx, p) // first, because it can block
	if h.PauseReason(id) != "" || h.CheckSettled(id, p.Entry) != nil {
		return true // the operation in progress may need it paused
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
	return true // the next check shows the result
}

// lostLocks reports whether the NFS server has dropped QEMU's locks on the failed disk, so that no retry can succeed.
// It returns when ctx is done, even if the server hangs.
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

// ioError handles a failed disk request. Errors of retried requests are not logged again.
func (h *Health) ioError(id model.VMID, p *qemuvm.VM, i corehealth.Incident, failed chan<- struct{}) {
	paused := i.Action == "stop"
	if again := paused && p.Halted.Swap(true); !again {
		h.Log.Warn("guest disk I/O error", "vmid", id, "disk", i.Disk, "volume", i.Volume, "why", i.Reason, "action",
			i.Action)
	}
	if name, ok := state.VolumeStorage(i.Volume); ok && !i.NoSpace {
		h.monitor.GuestError(name, id.String(), i.Reason)
	}
	if !paused {
		return
	}
	p.Failure.Store(&i)
	p.Entry.SetDiskFaults(guest.DiskFault{Key: i.Disk, Volume: i.Volume, Reason: cmp.Or(i.Reason, "I/O error")})
	if i.NoSpace && h.NoSpace != nil {
		h.NoSpace(id)
	}
	select {
	case failed <- struct{}{}:
	default: // a retry is already pending
	}
}
