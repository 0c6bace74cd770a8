package agent

import (
	"context"
	"time"

	corehealth "sauh.dev/sauh/internal/core/health"
	"sauh.dev/sauh/internal/core/model"
)

// retryPace is the time after which a guest that stands still for an I/O error makes its request again. Each time costs QEMU one
// request, and a person who made room on a full storage waits no longer than this.
const retryPace = 5 * time.Second

// halted has a guest that stands still for an I/O error go on once its storage takes what it writes: QEMU keeps the request that failed and makes it
// again when the guest is continued. Each error is a token in failed. It ends with ctx.
func (h *nodeHealth) halted(ctx context.Context, id model.VMID, p *proc, failed <-chan struct{}) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-failed:
		}
		for still := true; still; {
			sleep(ctx, h.retry)
			if ctx.Err() != nil {
				return
			}
			still = h.tryAgain(ctx, id, p)
		}
		if p.halted.Swap(false) {
			h.log.Info("a guest goes on after an I/O error", "vmid", id)
		}
	}
}

// tryAgain continues the guest if it stands still for an I/O error, and says whether it did, as far as is known.
func (h *nodeHealth) tryAgain(ctx context.Context, id model.VMID, p *proc) (still bool) {
	if h.held(id) != "" || h.settled(id, p.entry) != nil {
		return true // whoever has it in hand may need it to stand still
	}
	s, err := p.Status(ctx)
	if err != nil || s.Status != "io-error" {
		return err != nil
	}
	if err := p.Continue(ctx); err != nil {
		h.log.Warn("a guest that stands still for an I/O error cannot be continued", "vmid", id, "err", err)
	}
	return true // the next look tells
}

// ioError takes in that a request of a guest's disk failed. The errors of requests that were made again are no news.
func (h *nodeHealth) ioError(id model.VMID, p *proc, i corehealth.Incident, failed chan<- struct{}) {
	stands := i.Action == "stop"
	if again := stands && p.halted.Swap(true); !again {
		h.log.Warn("a guest's disk has an error", "vmid", id, "disk", i.Disk, "volume", i.Volume, "why", i.Reason, "action", i.Action)
	}
	if name, ok := volumeStorage(i.Volume); ok && !i.NoSpace {
		h.watch.GuestError(name, id.String(), i.Reason)
	}
	if !stands {
		return
	}
	if i.NoSpace && h.full != nil {
		h.full(id)
	}
	select {
	case failed <- struct{}{}:
	default: // it is looked after already
	}
}
