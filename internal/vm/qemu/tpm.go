package qemu

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/tpmproxy"
)

// A guest's TPM is a separate swtpm process that stores its state in a volume of the guest. It runs as the guest's user
// and in its cgroup, so it is frozen and killed with the guest.
//
// In a live migration, QEMU sends the TPM state with the memory, and the target's TPM writes it before ownership
// changes. The target therefore gets a new volume: if the migration fails, the source's later writes are intact.

// TPMEmulator is the name of the TPM emulator, which is looked up in PATH.
const TPMEmulator = "swtpm"

const (
	tpmSocket = "tpm-socket"
	// TPMStateSize is the size of a TPM's volume in bytes, as in Proxmox VE.
	TPMStateSize = tpmproxy.MaxState
	// The byte range of QEMU's image locks (block/file-posix.c).
	imageLockStart, imageLockBytes = 100, 200
	// tpmGrace is how long the TPM may take to exit after QEMU, and helperGrace the same for other helpers. Both
	// normally take milliseconds.
	tpmGrace, helperGrace = 2 * time.Second, 100 * time.Millisecond
)

// addTPM resolves the TPM's state volume and adds it to the disks.
func (s *Spec) addTPM(ctx context.Context, g *pveconf.Guest, r Resolver) error {
	t, ok := g.TPMState()
	if !ok {
		return nil
	}
	d := Disk{ID: tpmState, Volume: t.Volume, TPM: cmp.Or(t.Version, "v1.2")}
	if err := d.resolve(ctx, pveconf.Disk{Key: tpmState, Volume: t.Volume, Format: t.Format, Cache: "writeback"},
		r); err != nil {
		return err
	}
	if d.Format != storage.Raw {
		return model.Invalidf(tpmState,
			"%s has format %s, but the TPM state must be raw: convert it with `sauh vm disk move %s %s --format raw`",
			t.Volume, d.Format, s.VMID, tpmState)
	}
	s.Disks = append(s.Disks, d)
	return nil
}

// tpm returns the arguments for the TPM. Start adds the descriptor of the socket.
func (s Spec) tpm() []string {
	if !s.hasDisk(tpmState) {
		return nil
	}
	return []string{
		"-chardev", "socket,id=" + tpmSocket,
		"-tpmdev", "emulator,id=tpm,chardev=" + tpmSocket,
		"-device", "tpm-tis,id=tpm0,tpmdev=tpm",
	}
}

// startTPM starts the TPM of s, if it has one, and stores QEMU's end of the control socket in inherited. The TPM exits
// when that end is closed.
func startTPM(
	ctx context.Context, s Spec, cgroupDir string, output *os.File, inherited *inheritedFiles,
) (*exec.Cmd, error) {
	d, ok := s.Disk(tpmState)
	if !ok {
		return nil, nil
	}
	binary, err := exec.LookPath(TPMEmulator)
	if err != nil {
		return nil, noTPMEmulator(s.VMID)
	}
	state, err := sys.OpenDisk(ctx, d.Path, os.O_RDWR)
	if err != nil {
		return nil, fmt.Errorf("%s of guest %s: %w", tpmState, s.VMID, err)
	}
	defer state.Close()
	if err := protectForeignData(ctx, d, state); err != nil {
		return nil, err
	}
	if s.User != 0 && !d.ViaStorageDaemon {
		chownToGuest(state, s.User)
	}
	// Take the locks that QEMU takes on a writable image. They belong to the open file description, which the TPM
	// inherits and holds until it exits.
	if err := sys.TryLockRange(state, imageLockStart, imageLockBytes); err != nil {
		return nil, model.Errorf(storage.ErrInUse,
			"%s of guest %s is in use by another process: stop that process first (%v)", tpmState, s.VMID, err)
	}
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("%s of guest %s: create socket: %w", tpmState, s.VMID, err)
	}
	inherited.tpm = os.NewFile(uintptr(ends[0]), tpmSocket)
	control := os.NewFile(uintptr(ends[1]), tpmSocket)
	defer control.Close()
	files := []*os.File{control, state}
	path := nameOfState(state, s.User, descriptor(firstInherited+1))
	var dir *os.File
	if d.ViaStorageDaemon {
		if dir, err = serveTPM(ctx, s, d, state, cgroupDir, output, inherited); err != nil {
			return nil, fmt.Errorf("%s of guest %s: %w", tpmState, s.VMID, err)
		}
		files[1] = nil // the storage daemon has the volume
	} else if dir, err = privateDevice(state, s.User); err != nil {
		return nil, fmt.Errorf("%s of guest %s: create a device node for %s: %w", tpmState, s.VMID, TPMEmulator, err)
	}
	if dir != nil {
		defer dir.Close()
		files, path = append(files, dir), descriptor(firstInherited+2)+"/"+tpmState
	}
	args := []string{
		"socket", "--ctrl", fmt.Sprintf("type=unixio,clientfd=%d", firstInherited), "--terminate",
		"--tpmstate", "backend-uri=file://" + path,
	}
	if d.TPM == "v2.0" {
		args = append(args, "--tpm2")
	}
	cmd := exec.CommandContext(context.WithoutCancel(ctx), binary, args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = "/", output, output, files
	if err := (sys.Confinement{Cgroup: cgroupDir, User: s.User}).Start(cmd); err != nil {
		return nil, fmt.Errorf("start the TPM of guest %s: %w", s.VMID, err)
	}
	return cmd, nil
}

// nameOfState returns the path by which the TPM opens a state file. Newer versions of swtpm refuse symbolic links,
// including /proc/self/fd entries, so inherited is used only if user cannot open the real path or it contains a comma.
func nameOfState(state *os.File, user uint32, inherited string) string {
	path, err := filepath.EvalSymlinks(state.Name())
	if err != nil || strings.Contains(path, ",") {
		return inherited
	}
	f, err := sys.OpenAs(user, path, os.O_RDWR)
	if err != nil {
		return inherited
	}
	f.Close()
	return path
}

// privateDevice returns a directory in which user can open the block device state under the name tpmState, or nil
// if state is a file. The directory is a file system that is mounted nowhere: only a process that inherits it can
// reach it, and it vanishes with that process.
func privateDevice(state *os.File, user uint32) (*os.File, error) {
	var st unix.Stat_t
	if err := unix.Fstat(int(state.Fd()), &st); err != nil || st.Mode&unix.S_IFMT != unix.S_IFBLK {
		return nil, err
	}
	dir, err := privateDirectory()
	if err != nil {
		return nil, err
	}
	fd := int(dir.Fd())
	if err = unix.Mknodat(fd, tpmState, unix.S_IFBLK|0o600, int(st.Rdev)); err == nil {
		err = unix.Fchownat(fd, tpmState, int(user), int(user), 0)
	}
	if err != nil {
		dir.Close()
		return nil, err
	}
	return dir, nil
}

// privateDirectory returns a file system in memory with space for a TPM's state, which is mounted nowhere.
func privateDirectory() (*os.File, error) {
	options := []sys.FileSystemOption{{Key: "mode", Value: "0711"}, {Key: "size", Value: fmt.Sprint(2 * TPMStateSize)}}
	return sys.CreateMount("tmpfs", options, unix.MOUNT_ATTR_NOSUID|unix.MOUNT_ATTR_NOEXEC)
}

// appArmorProfiles lists the loaded profiles with their modes.
const appArmorProfiles = "/sys/kernel/security/apparmor/profiles"

// explainTPM returns the error for a start that failed because of the TPM, and nil for any other. output is that of
// QEMU and swtpm, and profiles the content of appArmorProfiles.
func explainTPM(s Spec, output, profiles string) error {
	reason := lastErrorLine(output)
	if !s.hasDisk(tpmState) || !strings.Contains(strings.ToLower(reason), "tpm") {
		return nil
	}
	for line := range strings.Lines(output) {
		if line = strings.TrimSpace(line); strings.HasPrefix(line, TPMEmulator+": ") && !isTPMNoise(line) {
			reason = line // the first is the cause
			break
		}
	}
	if strings.Contains(profiles, TPMEmulator+" (enforce)") {
		reason += "; an AppArmor profile restricts swtpm to libvirt's directories: disable it with " +
			"`ln -s /etc/apparmor.d/usr.bin.swtpm /etc/apparmor.d/disable/ && " +
			"apparmor_parser -R /etc/apparmor.d/usr.bin.swtpm`"
	}
	return model.Errorf(model.ErrUnavailable, "the TPM of guest %s failed to start: %s", s.VMID, reason)
}

// CheckEmulator returns an error if swtpm is not installed.
func CheckEmulator() error {
	if _, err := exec.LookPath(TPMEmulator); err != nil {
		return model.Errorf(model.ErrUnavailable,
			"%s, which the guest's TPM requires, is not installed: install the swtpm package on that node", TPMEmulator)
	}
	return nil
}

// CheckStorage returns an error if disk key cannot be used on a storage: swtpm needs its state in a local file or
// device.
func CheckStorage(key, name string, d storage.Driver) error {
	if _, fileless := d.(storage.Fileless); fileless && key == tpmState {
		return model.Invalidf(key,
			"the TPM state must be a file, but this node has no file access to storage '%s': choose another storage",
			name)
	}
	return nil
}

func noTPMEmulator(id model.VMID) error {
	return model.Errorf(model.ErrUnavailable,
		"%s, which the TPM of guest %s requires, is not installed on this node: install the swtpm package",
		TPMEmulator, id)
}

// stopHelpers waits until the helpers of an exited QEMU, such as the TPM and the post-copy tunnel, have exited too. It
// kills those that do not. A helper blocked on storage I/O exits only when the storage responds.
func (p *Process) stopHelpers() {
	grace := helperGrace
	if p.Spec().hasDisk(tpmState) {
		grace = tpmGrace
	}
	ctx, cancel := context.WithTimeout(context.Background(), grace)
	defer cancel()
	group := sys.Cgroup(p.facts.Cgroup)
	if daemon, served := p.TPMDaemon(); served {
		daemon.quit(ctx, group)
	}
	if err := group.WaitEmpty(ctx); errors.Is(err, context.DeadlineExceeded) {
		ctx, cancel := context.WithTimeout(context.Background(), killTimeout)
		defer cancel()
		_ = killCgroup(ctx, p.facts.Cgroup) // Cleanup reports any survivor
	}
}

// isTPMNoise reports whether line is one that swtpm prints on a normal start or exit.
func isTPMNoise(line string) bool {
	return strings.HasPrefix(line, TPMEmulator+": ") &&
		(strings.HasSuffix(line, "disconnected") || strings.HasSuffix(line, "as new linear NVRAM store"))
}
