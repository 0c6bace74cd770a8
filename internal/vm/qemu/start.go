package qemu

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// StartTimeout returns the time allowed from exec until QEMU's monitor responds. In that time QEMU opens the images,
// which hangs on an unreachable storage, and zeroes huge pages, for which it gets a second per GiB. Each Ceph disk also
// needs time to fetch its key.
func (s Spec) StartTimeout() time.Duration {
	base := 30 * time.Second
	for _, d := range s.Disks {
		if isRBD(d.Path) {
			base += 2 * time.Second
		}
	}
	if s.HugePagesMiB == 0 {
		return base
	}
	return base + time.Duration(s.MemoryMiB>>10)*time.Second
}

// maxSocketPath is the kernel's limit for the path of a Unix socket, its final zero included.
const maxSocketPath = 108

// state is the content of <vmid>.json. PID 0 means that the start is incomplete.
type state struct {
	Spec  Spec  `json:"spec"`
	Facts Facts `json:"facts"`
	// Changing is the device that was being changed when the state was written; see Reconcile.
	Changing string `json:"changing,omitempty"`
	// Move is a disk move in progress, and Capture a point-in-time view of the disks for a backup or a clone.
	Move    *Move   `json:"move,omitempty"`
	Capture Capture `json:"capture,omitzero"`
	// LimitPaused is set while the guest is paused so that an unthrottled disk can get an I/O limit safely.
	LimitPaused bool `json:"limit_paused,omitempty"`
}

// Start starts QEMU in its own session, irrevocably as the guest's user, and inside cgroupDir from its first
// instruction. QEMU outlives the calling process. The cgroup must exist and belong only to this guest. For an
// HA-managed guest the guard (the node's self-fencing daemon) creates it, and its absence means that the guest must not
// run. When Start returns, QEMU has opened its disks and its monitor responds. With Spec.Paused or Spec.Incoming, the
// guest is not running yet.
//
// Errors are user-facing. Start returns model.ErrBusy (which equals storage.ErrInUse) if the guest is already running
// here, or if another process uses an image or interface. It returns model.ErrNotFound if an image, bridge or tap is
// missing. A failed Start leaves no process, and no file except the lock and the serial logs.
func Start(ctx context.Context, s Spec, cgroupDir string) (*Process, error) {
	ctx, cancel := context.WithTimeout(ctx, s.StartTimeout())
	defer cancel()
	if _, err := RequireSupported(ctx, Binary); err != nil {
		return nil, err
	}
	if err := checkHost(s); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(s.RunDir, 0o700); err != nil {
		return nil, fmt.Errorf("start guest %s: %w", s.VMID, err)
	}
	lock, err := lockGuest(s.RunDir, s.VMID)
	if err != nil {
		return nil, err
	}
	defer lock.Close()
	if err := removeLeftovers(ctx, s.RunDir, s.VMID, cgroupDir); err != nil {
		return nil, err
	}
	s.ServesSPICE, s.IOUring = s.canServeSPICE(ctx), mentions(Argv(s), aioIOUring)
	p, err := launch(ctx, s, cgroupDir)
	if err != nil {
		return nil, cleanUpFailedStart(ctx, s, cgroupDir, err)
	}
	if err := errors.Join(p.serveDisplay(ctx), p.apply(ctx, s.Settings())); err != nil {
		err = cleanUpFailedStart(ctx, s, cgroupDir, err)
		// Wait before Close, so that the watcher reaps the process.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), killTimeout)
		defer cancel()
		_ = p.Wait(ctx)
		_ = p.Close()
		return nil, err
	}
	return p, nil
}

// cleanUpFailedStart cleans up after a failed start. It keeps the cgroup, which may carry the extended attribute by
// which the guard recognizes an HA-managed guest.
func cleanUpFailedStart(ctx context.Context, s Spec, cgroupDir string, cause error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), killTimeout)
	defer cancel()
	if err := killCgroup(ctx, cgroupDir); err != nil {
		return errors.Join(cause, fmt.Errorf("clean up after failed start: %w", err))
	}
	if err := removeFiles(s.RunDir, s.VMID); err != nil {
		return errors.Join(cause, err)
	}
	return cause
}

// checkHost detects missing host resources early, with clearer errors than QEMU's.
func checkHost(s Spec) error {
	if longest := s.SerialSocket(0); len(longest) >= maxSocketPath {
		return model.Invalidf("run directory", "%s is too long for a socket path: use a shorter directory", s.RunDir)
	}
	if err := CheckFiles(s); err != nil {
		return err
	}
	for _, n := range s.NICs {
		if n.Bridge == "" {
			continue
		}
		if _, err := net.InterfaceByName(n.Bridge); err != nil {
			return model.Errorf(model.ErrNotFound,
				"%s: this node has no bridge %s: create it, or change %s of guest %s", n.ID, n.Bridge, n.ID, s.VMID)
		}
		if _, err := net.InterfaceByName(n.Tap); err != nil {
			return model.Errorf(model.ErrNotFound,
				"%s: interface %s does not exist: it must be created and added to bridge %s before the guest starts",
				n.ID, n.Tap, n.Bridge)
		}
	}
	return nil
}

// CheckFiles returns an error if this node lacks a program, firmware or image that the guest needs to start. It may be
// called while the guest is running.
func CheckFiles(s Spec) error {
	if _, err := os.Stat(s.Firmware); s.Firmware != "" && err != nil {
		return s.missingFirmware()
	}
	if _, err := exec.LookPath(TPMEmulator); s.hasDisk(tpmState) && err != nil {
		return noTPMEmulator(s.VMID)
	}
	for _, d := range s.Disks {
		if isRemote(d.Path) && d.TPM != "" {
			return model.Errorf(model.ErrUnavailable, "%s: the TPM state must be a file: move it to a storage with "+
				"file access on this node (not Ceph or an unmounted NFS export)", d.ID)
		}
		if d.Empty() || isRemote(d.Path) { // the storage driver has just found the remote image
			continue
		}
		if _, err := os.Stat(d.Path); errors.Is(err, fs.ErrNotExist) {
			return model.Errorf(model.ErrNotFound,
				"%s: disk image %s does not exist: restore it, or remove %s from guest %s", d.ID, d.Path, d.ID, s.VMID)
		} else if storage.IsUnreachable(err) {
			return storage.Unreachablef("%s: disk image %s is unreachable: %v", d.ID, d.Path, err)
		} else if err != nil {
			return model.Errorf(model.ErrUnavailable, "%s: cannot read disk image %s: %v", d.ID, d.Path, err)
		}
	}
	return nil
}

// lockGuest prevents concurrent starts and adoptions of a guest on this node.
func lockGuest(runDir string, id model.VMID) (*os.File, error) {
	lock, err := sys.TryLockFile(runFile(runDir, id, suffixLock))
	if errors.Is(err, unix.EWOULDBLOCK) {
		return nil, model.Errorf(model.ErrBusy, "another task is starting or reattaching to guest %s: retry later", id)
	} else if err != nil {
		return nil, fmt.Errorf("start guest %s: %w", id, err)
	}
	return lock, nil
}

// removeLeftovers fails if the guest is already running, and removes the leftovers of an exited process.
func removeLeftovers(ctx context.Context, runDir string, id model.VMID, cgroupDir string) error {
	p, _, err := adopt(ctx, runDir, id)
	if err == nil {
		defer func() { _ = p.Close() }()
		return model.Errorf(model.ErrBusy, "guest %s is already running as process %d", id, p.PID())
	}
	if !errors.Is(err, model.ErrNotFound) {
		return err
	}
	if populated, err := sys.Cgroup(cgroupDir).Populated(); err == nil && populated {
		return model.Errorf(model.ErrBusy,
			"cgroup %s of guest %s contains processes that do not belong to the guest: stop them first", cgroupDir, id)
	}
	if frozen, err := sys.Cgroup(cgroupDir).Frozen(); err == nil && frozen {
		return model.Errorf(model.ErrUnavailable,
			"cannot start guest %s: its cgroup is frozen because this node's lease has expired", id)
	}
	return nil
}

func writeState(st state) error {
	text, err := json.MarshalIndent(st, "", "  ")
	if err != nil {
		return fmt.Errorf("write state of guest %s: %w", st.Spec.VMID, err)
	}
	path := runFile(st.Spec.RunDir, st.Spec.VMID, suffixState)
	if err := sys.WriteFile(path, append(text, '\n')); err != nil {
		return fmt.Errorf("write state of guest %s: %w", st.Spec.VMID, err)
	}
	return nil
}

// List returns the sorted IDs of the guests that have a state file in runDir, whether or not they are still running. A
// missing directory is not an error.
func List(runDir string) ([]model.VMID, error) {
	entries, err := os.ReadDir(runDir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, fmt.Errorf("list guests in %s: %w", runDir, err)
	}
	var ids []model.VMID
	for _, e := range entries {
		if num, ok := strings.CutSuffix(e.Name(), "."+suffixState); ok {
			if id, err := model.ParseVMID(num); err == nil {
				ids = append(ids, id)
			}
		}
	}
	slices.Sort(ids)
	return ids, nil
}

// Adopt finds the QEMU process of a guest after a restart of the agent (Sauh's per-node service). It does not use QMP,
// so it also works on a frozen guest. If the guest is not running, Adopt kills the leftovers of an interrupted start,
// removes the files and the cgroup, and returns model.ErrNotFound.
func Adopt(ctx context.Context, runDir string, id model.VMID) (*Process, error) {
	if _, err := os.Stat(filepath.Join(runDir, id.String()+"."+suffixState)); errors.Is(err, fs.ErrNotExist) {
		return nil, notRunning(id)
	}
	lock, err := lockGuest(runDir, id)
	if err != nil {
		return nil, err
	}
	defer lock.Close()
	reclaimDevice(userfaultfdDevice)
	p, group, err := adopt(ctx, runDir, id)
	if errors.Is(err, model.ErrNotFound) && group != "" {
		if err := sys.Cgroup(group).Remove(); err != nil {
			return nil, fmt.Errorf("find guest %s: %w", id, err)
		}
	}
	return p, err
}

func notRunning(id model.VMID) error {
	return model.Errorf(model.ErrNotFound, "guest %s is not running on this node", id)
}

// adopt implements Adopt; the caller holds the guest's lock. If the guest is no longer running, group is its emptied
// cgroup, which the caller may remove.
func adopt(ctx context.Context, runDir string, id model.VMID) (p *Process, group string, err error) {
	text, err := os.ReadFile(runFile(runDir, id, suffixState))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, "", notRunning(id)
	} else if err != nil {
		return nil, "", fmt.Errorf("find guest %s: %w", id, err)
	}
	var st state
	if err := json.Unmarshal(text, &st); err != nil {
		return nil, "", fmt.Errorf("find guest %s: read its state: %w", id, err)
	}
	st.Spec.RunDir = runDir
	if same, err := isStillRunning(st); err != nil {
		return nil, "", fmt.Errorf("find guest %s: %w", id, err)
	} else if same {
		p, err := watch(st, nil, nil)
		if err == nil || !errors.Is(err, os.ErrProcessDone) {
			return p, "", err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, killTimeout)
	defer cancel()
	if err := killCgroup(ctx, st.Facts.Cgroup); err != nil {
		return nil, "", fmt.Errorf("find guest %s: kill leftover processes: %w", id, err)
	}
	if err := removeFiles(runDir, id); err != nil {
		return nil, "", err
	}
	return nil, st.Facts.Cgroup, notRunning(id)
}

// isStillRunning reports whether the process of st is still running. A state without a PID counts as not running: the
// agent died while starting QEMU, and never reported success.
func isStillRunning(st state) (bool, error) {
	bootID, err := sys.BootID()
	if err != nil || bootID != st.Facts.BootID || st.Facts.PID == 0 {
		return false, err
	}
	ticks, err := sys.ProcessStart(st.Facts.PID)
	if errors.Is(err, os.ErrProcessDone) {
		return false, nil
	}
	return err == nil && ticks == st.Facts.StartTicks, err
}
