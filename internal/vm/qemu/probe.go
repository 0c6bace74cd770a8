package qemu

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// Limits of the probe, which boots a tiny guest to choose between KVM and TCG, and takes 0.2 s on an idle machine.
// DESIGN.md explains the possible results.
const (
	// probeNoticeDelay is how long the boot with KVM may take before the caller is told that the probe is still
	// running.
	probeNoticeDelay = 3 * time.Second
	// An attempt is repeated with twice the time limit, from firstProbeLimit up to lastProbeLimit.
	firstProbeLimit, lastProbeLimit = time.Minute, 8 * time.Minute
	// KVM is too slow if the guest's work loop, or its whole boot, takes more CPU time than the minimum and also
	// more than the factor times what the whole boot takes under TCG.
	minWorkCPU, workFactor = 2 * time.Second, 3
	minBootCPU, bootFactor = 10 * time.Second, 50
	// maxStalls is how many attempts in a row may time out on a machine that boots the guest quickly under TCG.
	maxStalls = 2
)

const (
	kvmDevice = "/dev/kvm"
	noKVM     = kvmDevice + " does not exist"
	accelFile = "accel.cache"
)

// Accel is the accelerator that works on this node, and why.
type Accel struct {
	Name   string `json:"name"`   // KVM or TCG
	Reason string `json:"reason"` // for the user
}

// accelCache is the result of a probe, with the versions and the boot that it applies to.
type accelCache struct {
	QEMU   string `json:"qemu"`
	Kernel string `json:"kernel"`
	BootID string `json:"boot_id"`
	Accel  Accel  `json:"accel"`
	// Conclusive is missing in the files of versions that also cached a timeout.
	Conclusive bool `json:"conclusive,omitempty"`
}

// ProbeAccel is [WatchAccel] without progress reports.
func ProbeAccel(ctx context.Context, runDir string) (Accel, error) {
	return WatchAccel(ctx, runDir, func(string) {})
}

// WatchAccel finds out which accelerator works by booting a tiny disk with it: /dev/kvm can be opened on machines where
// no ordinary guest boots. A timeout is inconclusive, so it retries until it has a result or ctx ends, and passes the
// reason for the delay to undecided. A conclusive result is cached in runDir until the version of QEMU or the kernel
// changes, or for TCG until the next boot. If not even TCG works, the error satisfies model.ErrUnavailable.
func WatchAccel(ctx context.Context, runDir string, undecided func(reason string)) (Accel, error) {
	version, err := QEMUVersion(ctx)
	if err != nil {
		return Accel{}, err
	}
	kernel, err := os.ReadFile("/proc/sys/kernel/osrelease")
	if err != nil {
		return Accel{}, fmt.Errorf("probe acceleration: %w", err)
	}
	if err := os.MkdirAll(runDir, 0o700); err != nil {
		return Accel{}, fmt.Errorf("probe acceleration: %w", err)
	}
	bootID, err := sys.BootID()
	if err != nil {
		return Accel{}, fmt.Errorf("probe acceleration: %w", err)
	}
	want := accelCache{QEMU: version, Kernel: strings.TrimSpace(string(kernel)), BootID: bootID}
	path := filepath.Join(runDir, accelFile)
	if a, ok := cachedAccel(path, want); ok {
		return a, nil
	}
	dir, err := os.MkdirTemp(runDir, "probe-")
	if err != nil {
		return Accel{}, fmt.Errorf("probe acceleration: %w", err)
	}
	defer func() { _ = os.RemoveAll(dir) }()
	_, err = os.Stat(kvmDevice)
	p := prober{hasKVM: !errors.Is(err, fs.ErrNotExist), boot: probeGuest{dir}.boot, undecided: undecided}
	if want.Accel, want.Conclusive, err = p.run(ctx); err != nil {
		return Accel{}, err
	}
	if text, err := json.Marshal(want); err == nil && want.Conclusive {
		_ = os.WriteFile(path, text, 0o600) // without the cache, the next start probes again
	}
	return want.Accel, nil
}

// ShareAccel copies the result that [ProbeAccel] has cached in from during this boot, if any, to the directory to. It
// is for an agent (Sauh's per-node service) on this kernel that sees another boot ID, as on a node of the lab (a
// simulated cluster on one host), which then need not probe again.
func ShareAccel(from, to, bootID string) error {
	own, err := sys.BootID()
	if err != nil {
		return err
	}
	var c accelCache
	if json.Unmarshal([]byte(readFileOrEmpty(filepath.Join(from, accelFile))), &c) != nil ||
		c.BootID != own && c.Accel.Name != KVM {
		return nil //nolint:nilerr // without a cached result, the agent probes
	}
	c.BootID = bootID
	text, err := json.Marshal(c)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(to, accelFile), text, 0o600)
}

// cachedAccel returns the cached result if it is still valid.
func cachedAccel(path string, want accelCache) (Accel, bool) {
	var have accelCache
	text, err := os.ReadFile(path)
	if err != nil || json.Unmarshal(text, &have) != nil || have.QEMU != want.QEMU || have.Kernel != want.Kernel {
		return Accel{}, false
	}
	_, err = os.Stat(kvmDevice)
	if have.Accel.Name == KVM {
		return have.Accel, err == nil
	}
	sameDevice := strings.Contains(have.Accel.Reason, noKVM) == (err != nil) // it may have appeared since
	return have.Accel, have.Conclusive && have.BootID == want.BootID && sameDevice
}

// prober chooses the accelerator from boots of the probe guest.
type prober struct {
	hasKVM    bool
	boot      func(ctx context.Context, accel string, limit time.Duration, tooSlow func(bootProgress) bool) bootResult
	undecided func(reason string)
}

// run returns the accelerator. conclusive is false if the failure of KVM may be temporary.
func (p prober) run(ctx context.Context) (_ Accel, conclusive bool, _ error) {
	stalls := 0
	for limit := firstProbeLimit; ; limit = min(2*limit, lastProbeLimit) {
		emulated := sync.OnceValue(func() bootResult { return p.boot(ctx, TCG, limit, nil) })
		kvm := bootResult{outcome: bootFailed, reason: noKVM}
		if p.hasKVM {
			kvm = p.boot(ctx, KVM, limit, p.tooSlowCheck(emulated))
		}
		if kvm.outcome == bootPassed {
			return Accel{KVM, "a probe guest booted with KVM"}, true, nil
		}
		tcg := emulated()
		if ctx.Err() != nil {
			return Accel{}, false, fmt.Errorf("probe acceleration: %w", ctx.Err())
		}
		if stalls++; kvm.outcome != bootUnfinished || tcg.outcome != bootPassed || tcg.elapsed*bootFactor > limit {
			stalls = 0
		}
		switch {
		case kvm.outcome == bootUnfinished && stalls < maxStalls:
			p.undecided("still checking KVM: " + kvm.reason)
		case tcg.outcome == bootUnfinished:
			p.undecided("still checking emulation: " + tcg.reason)
		case tcg.outcome != bootPassed:
			return Accel{}, false, model.Errorf(model.ErrUnavailable,
				"cannot boot guests on this node: with KVM: %s; with TCG: %s", kvm.reason, tcg.reason)
		default:
			return Accel{TCG, "KVM cannot be used: " + kvm.reason}, !p.hasKVM || kvm.outcome == bootTooSlow, nil
		}
	}
}

// tooSlowCheck returns the test for a boot under KVM that is slower than emulation. It compares CPU times on the same
// machine, so neither load nor a slow CPU counts against KVM.
func (p prober) tooSlowCheck(emulated func() bootResult) func(bootProgress) bool {
	notice := sync.OnceFunc(func() { p.undecided("still checking KVM: the probe guest is slow to boot") })
	return func(b bootProgress) bool {
		if b.elapsed >= probeNoticeDelay {
			notice()
		}
		if b.workCPU < minWorkCPU && b.cpu < minBootCPU {
			return false
		}
		tcg := emulated()
		return tcg.outcome == bootPassed &&
			(b.workCPU >= max(minWorkCPU, workFactor*tcg.cpu) || b.cpu >= max(minBootCPU, bootFactor*tcg.cpu))
	}
}
