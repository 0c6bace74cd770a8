package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"runtime"
	"strings"
	"sync"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/cpu"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/vm/qemu"
)

// hostInfo is what this machine is and measures of itself.
type hostInfo struct {
	probed chan struct{} // closed when the search for an accelerator is over, also in vain

	mu      sync.Mutex
	version string // QEMU's; guarded by mu
	can     qemu.Host
	accel   qemu.Accel
	// features are what guests can have of cpu.Features; nil if QEMU does not tell.
	features []string
	last     ticks // at the last question; guarded by mu
}

// probeAccel finds out what accelerator really boots something here.
func (h *hostInfo) probeAccel(ctx context.Context, cache string, log *slog.Logger) {
	can := qemu.ProbeHost()
	accel, err := qemu.ProbeAccel(ctx, cache)
	if err != nil {
		log.Error("no accelerator works: guests cannot be started here", "err", err)
		h.setProbed(qemu.Accel{}, qemu.Host{}, nil)
		return
	}
	log.Info("accelerator found", "accel", accel.Name, "reason", accel.Reason)
	features, err := qemu.OfferedFeatures(ctx, accel.Name)
	if err != nil {
		log.Warn("guests with cpu: sauh get no more than "+cpu.Floor, "err", err)
	}
	h.setProbed(accel, can, features)
}

// setProbed records the result of the probe and wakes those who wait for it. A zero accel means that none works.
func (h *hostInfo) setProbed(accel qemu.Accel, can qemu.Host, features []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.accel, h.can, h.features = accel, can, features
	select {
	case <-h.probed:
	default:
		close(h.probed)
	}
}

// awaitAccel returns when the search for an accelerator is over. It takes some seconds after an agent's start, which is
// when the guests of a node that was reset are to be started.
func (h *hostInfo) awaitAccel(ctx context.Context) error {
	select {
	case <-h.probed:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("wait for an accelerator to be found: %w", ctx.Err())
	}
}

// setVersion notes QEMU's version; without one no guest can be started here.
func (h *hostInfo) setVersion(v string, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if err == nil {
		h.version = v
	}
}

// qemu returns the accelerator and QEMU's version, or why no guest can run here.
func (h *hostInfo) qemu() (qemu.Accel, string, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.version == "" {
		return h.accel, "", model.Errorf(model.ErrUnavailable, "qemu-system-x86_64 is not installed on this node")
	}
	if h.accel.Name == "" {
		return h.accel, h.version, model.Errorf(model.ErrUnavailable, "this node has not found a working accelerator yet: try again in a few seconds, or look at the agent's log")
	}
	return h.accel, h.version, nil
}

// offers returns what guests can have of cpu.Features under accel; nil if that is not known.
func (h *hostInfo) offers(accel string) []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	if accel != h.accel.Name {
		return nil
	}
	return h.features
}

// qemuVersion is QEMU's, "" if it is not installed. It is known before it is known what can run guests.
func (h *hostInfo) qemuVersion() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.version
}

// abilities are what the node can do for guests beside its accelerator.
func (h *hostInfo) abilities() qemu.Host {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.can
}

// describe fills in what a node's record says of the machine.
func (h *hostInfo) describe(n *model.Node) {
	h.mu.Lock()
	defer h.mu.Unlock()
	n.CPUs, n.QEMU, n.Accel = runtime.NumCPU(), h.version, h.accel.Name
	n.CPUFeatures = strings.Join(h.features, " ")
	if total, _, err := memory(); err == nil {
		n.MemoryMiB = total >> 20
	}
	if uuid, err := sys.SystemUUID(); err == nil {
		n.UUID = uuid
	}
}

func (h *hostInfo) info() (api.NodeInfo, error) {
	total, available, err := memory()
	if err != nil {
		return api.NodeInfo{}, err
	}
	merged, err := sys.DefaultKSM.Read()
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return api.NodeInfo{}, err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	return api.NodeInfo{
		UptimeSec: int64(sys.BootTime().Seconds()), CPU: h.cpuLocked(), CPUs: runtime.NumCPU(),
		MemoryTotal: total, MemoryUsed: total - available, Merging: api.Merging(merged),
		Machine: thisMachine(), QEMU: h.version, Accel: h.accel.Name, AccelReason: h.accel.Reason, CPUFeatures: h.features, CPULevel: cpu.Level(h.features),
	}, nil
}

// cpuLocked returns the busy fraction of all cores since the last question.
func (h *hostInfo) cpuLocked() float64 {
	now, err := readTicks()
	if err != nil {
		return 0
	}
	busy, total := now.busy-h.last.busy, now.total-h.last.total
	h.last = now
	if total == 0 {
		return 0
	}
	return float64(busy) / float64(total)
}

// known is what the agent found when it started.
func (h *hostInfo) known(ctx context.Context) (string, qemu.Accel, error) {
	if err := h.awaitAccel(ctx); err != nil {
		return "", qemu.Accel{}, err
	}
	accel, version, err := h.qemu()
	return version, accel, err
}

// newHostInfo returns a host whose accelerator has not been probed yet.
func newHostInfo() *hostInfo { return &hostInfo{probed: make(chan struct{})} }
