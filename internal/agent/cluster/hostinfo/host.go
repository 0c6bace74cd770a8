package hostinfo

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

// Host holds this machine's virtualization capabilities and measures its resource usage.
type Host struct {
	probed chan struct{} // closed when the accelerator probe has finished, even without success
	slow   chan struct{} // closed when the probe first reports a delay
	lxc    lxcVersion

	mu           sync.Mutex
	version      string // QEMU version; guarded by mu
	capabilities qemu.Host
	accel        qemu.Accel
	// features is the subset of cpu.Features that guests can use; nil if QEMU does not report it.
	features     []string
	lastTicks    Ticks   // counters at the last measurement; guarded by mu
	busy, ioWait float64 // the last measurement of measureCPULocked
}

// ProbeAccel determines which accelerator can boot a guest on this machine, unless SetProbed has been called.
func (h *Host) ProbeAccel(ctx context.Context, cache string, log *slog.Logger) {
	if closed(h.probed) {
		return
	}
	capabilities := qemu.ProbeHost()
	accel, err := qemu.WatchAccel(ctx, cache, func(reason string) {
		log.Warn("accelerator is undecided, guest starts wait", "reason", reason)
		h.SetUndecided(reason)
	})
	if err != nil {
		log.Error("no working accelerator, guests cannot start on this node", "err", err)
		h.SetProbed(qemu.Accel{Reason: err.Error()}, qemu.Host{}, nil)
		return
	}
	if accel.Name == qemu.KVM {
		log.Info("accelerator found", "accel", accel.Name, "reason", accel.Reason)
	} else {
		log.Warn("guests are emulated on this node", "accel", accel.Name, "reason", accel.Reason)
	}
	capabilities.CPU, err = qemu.ProbeCPU(ctx, accel.Name)
	if err != nil {
		log.Warn("guests with cpu: sauh are limited to "+cpu.Floor, "err", err)
	}
	h.SetProbed(accel, capabilities, capabilities.CPU.Compared())
}

// SetUndecided records why the accelerator probe has no result yet.
func (h *Host) SetUndecided(reason string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.accel.Reason = reason; !closed(h.slow) {
		close(h.slow)
	}
}

func closed(c chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// ErrUndecided means that the accelerator probe is still running.
var ErrUndecided = model.Errorf(model.ErrUnavailable, "the accelerator of this node is not known yet")

// SetProbed records the result of the probe and wakes the waiters. An accel without a name means that none works.
func (h *Host) SetProbed(accel qemu.Accel, capabilities qemu.Host, features []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.accel, h.capabilities, h.features = accel, capabilities, features
	if !closed(h.probed) {
		close(h.probed)
	}
}

// AwaitAccel blocks until the accelerator probe has finished. The probe takes a few seconds after the agent starts,
// which is also when the guests of a rebooted node start. They must wait, because a guest that started under TCG by
// accident would stay slow until it is stopped.
func (h *Host) AwaitAccel(ctx context.Context) error {
	select {
	case <-h.probed:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("%w; retry when `sauh node status` shows one: %w", ErrUndecided, ctx.Err())
	}
}

// SetVersion records QEMU's version. Without one, no guest can start on this node.
func (h *Host) SetVersion(v string, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if err == nil {
		h.version = v
	}
}

// QEMU returns the accelerator and QEMU's version, or why no guest can run here.
func (h *Host) QEMU() (qemu.Accel, string, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.version == "" {
		return h.accel, "", model.Errorf(model.ErrUnavailable, "qemu-system-x86_64 is not installed on this node")
	}
	if err := qemu.CheckVersion(h.version); err != nil {
		return h.accel, h.version, err
	}
	if !closed(h.probed) {
		return h.accel, h.version, fmt.Errorf("%w (%s): retry later", ErrUndecided, h.accel.Reason)
	}
	if h.accel.Name == "" {
		return h.accel, h.version, model.Errorf(model.ErrUnavailable,
			"no accelerator works on this node: fix the cause and restart the agent (%s)", h.accel.Reason)
	}
	return h.accel, h.version, nil
}

// CPUFeatures returns the subset of cpu.Features that guests can use under accel, or nil if it is unknown.
func (h *Host) CPUFeatures(accel string) []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	if accel != h.accel.Name {
		return nil
	}
	return h.features
}

// CPU returns what a guest with the model host gets under accel, or the zero value if that is unknown.
func (h *Host) CPU(accel string) qemu.HostCPU {
	h.mu.Lock()
	defer h.mu.Unlock()
	if accel != h.accel.Name {
		return qemu.HostCPU{}
	}
	return h.capabilities.CPU
}

// QEMUVersion returns QEMU's version, or "" if it is not installed. It is available before the probe has finished.
func (h *Host) QEMUVersion() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.version
}

// Capabilities returns what the node supports for guests, apart from its accelerator.
func (h *Host) Capabilities() qemu.Host {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.capabilities
}

// Describe fills in the machine's properties in a node record.
func (h *Host) Describe(n *model.Node) {
	h.mu.Lock()
	defer h.mu.Unlock()
	n.CPUs, n.QEMU, n.Accel = runtime.NumCPU(), h.version, h.accel.Name
	n.CPUFeatures = strings.Join(h.features, " ")
	if total, _, err := Memory(); err == nil {
		n.MemoryMiB = total >> 20
	}
	if uuid, err := sys.SystemUUID(); err == nil {
		n.UUID = uuid
	}
}

// Info returns the node's current status.
func (h *Host) Info() (api.NodeInfo, error) {
	total, available, err := Memory()
	if err != nil {
		return api.NodeInfo{}, err
	}
	merged, err := sys.DefaultKSM.Read()
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return api.NodeInfo{}, err
	}
	lxc := h.lxc.get()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.measureCPULocked()
	return api.NodeInfo{
		UptimeSec: int64(sys.BootTime().Seconds()), CPU: h.busy, IOWait: h.ioWait, CPUs: runtime.NumCPU(),
		MemoryTotal: total, MemoryUsed: total - available, KSM: api.KSMStatus(merged), LXC: lxc,
		Machine: thisMachine(), QEMU: h.version, Accel: h.accel.Name, AccelReason: h.accel.Reason,
		CPUFeatures: h.features, CPULevel: cpu.Level(h.features),
	}, nil
}

// minCPUTicks is half a second of one core. A shorter interval has too few clock ticks for a meaningful fraction.
const minCPUTicks = 50

// measureCPULocked measures the busy and I/O wait fractions of all cores since the last measurement, which it keeps if
// that was too recent.
func (h *Host) measureCPULocked() {
	now, err := ReadTicks()
	if err != nil {
		return
	}
	busy, total := now.Busy-h.lastTicks.Busy, now.total-h.lastTicks.total
	if int(total) >= minCPUTicks*runtime.NumCPU() {
		waiting := max(now.Waiting, h.lastTicks.Waiting) - h.lastTicks.Waiting // the kernel's counter can decrease
		h.lastTicks, h.busy, h.ioWait = now, float64(busy)/float64(total), float64(waiting)/float64(total)
	}
}

// AwaitQEMU returns QEMU's version and the probed accelerator. It does not wait for a slow probe, but returns
// [ErrUndecided].
func (h *Host) AwaitQEMU(ctx context.Context) (string, qemu.Accel, error) {
	select {
	case <-h.probed:
	case <-h.slow:
	case <-ctx.Done():
		return "", qemu.Accel{}, fmt.Errorf("%w: %w", ErrUndecided, ctx.Err())
	}
	accel, version, err := h.QEMU()
	return version, accel, err
}

// New returns a host whose accelerator has not been probed yet.
func New() *Host {
	return &Host{probed: make(chan struct{}), slow: make(chan struct{}), accel: qemu.Accel{Reason: "still checking"}}
}
