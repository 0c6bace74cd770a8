// Package system moves a process into the Debian 13 root file system (the "system") that scripts/setup.sh builds for
// the lab and the tests.
//
// In a mount namespace of its own, the process gets the system's /boot, /etc, /usr and /var in place of the host's. All
// other paths, and the processes, the network and the cgroups, remain the host's.
package system

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
)

// Dir is the system's root directory.
const Dir = "/var/cache/sauh/system"

// markerFile exists only in the lab's Debian system, not on the host.
const markerFile = "/etc/sauh-lab-system"

// replacedDirs returns the host directories that are replaced by those of the system. /var must be last, because it
// contains Dir.
func replacedDirs() []string { return []string{"/boot", "/etc", "/usr", "/var"} }

// ErrUnavailable means that the system has not been built, or that this process may not enter it.
var ErrUnavailable = errors.New("the lab's system is not available: run `sudo make setup`, and this command with sudo")

// Entered reports whether this process is in the system.
func Entered() bool { return exists(markerFile) }

// Enter executes this program again in the system, and returns only if that fails or is not necessary: the process is
// there already, or it is the packaged program, which uses its node's own system. The files and directories in paths
// remain the host's, and are created as directories if the system would otherwise hide their creation.
func Enter(paths ...string) error {
	program, err := os.Executable()
	if err != nil || Entered() || filepath.Dir(program) == "/usr/bin" {
		return err
	}
	if !exists(Dir + markerFile) {
		return ErrUnavailable
	}
	mounts, err := planMounts(append(paths, filepath.Dir(program)))
	if err != nil {
		return err
	}
	failed := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked: after a failure, the thread and its namespace end with the goroutine
		failed <- execIn(mounts)
	}()
	return <-failed
}

func execIn(mounts []sys.Mount) error {
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	// A slave receives the host's later unmounts, so that a running lab does not keep a removable disk busy.
	err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, "")
	if err == nil {
		err = sys.MountAll(mounts)
	}
	if err == nil {
		err = unix.Exec("/proc/self/exe", os.Args, os.Environ())
	}
	return fmt.Errorf("enter the lab's system: %w", err)
}

// planMounts returns the mounts that bind the host's paths into the system, and then the system's directories over the
// host's.
func planMounts(paths []string) ([]sys.Mount, error) {
	// The parent of Dir must be bound first. Otherwise its recursive bind would include copies of the other mounts.
	shared := []string{
		filepath.Dir(Dir), "/var/lib/sauh-lab", "/var/tmp", "/usr/local", "/etc/hosts", "/etc/resolv.conf",
	}
	if err := os.MkdirAll("/var/lib/sauh-lab", 0o755); err != nil {
		return nil, err
	}
	shared = slices.DeleteFunc(shared, func(path string) bool { return !exists(path) })
	implied := []string{"."}
	for name := range strings.FieldsSeq("HOME TMPDIR SAUH_CACHE GOCACHE GOMODCACHE GOPATH SAUH_LAB_KERNEL") {
		implied = append(implied, os.Getenv(name))
	}
	for _, given := range slices.Concat(implied, paths) {
		path, err := filepath.Abs(given)
		if err != nil {
			return nil, err
		}
		if given == "" || !within(path, replacedDirs()) || within(path, shared) {
			continue
		}
		if inUse(Dir + path) {
			if slices.Contains(paths, given) {
				return nil,
					fmt.Errorf("the lab's system has its own %s: use another path, such as a new directory in it", path)
			}
			continue
		}
		if !exists(path) {
			if err := os.MkdirAll(path, 0o755); err != nil {
				return nil, err
			}
		}
		shared = append(shared, path)
	}
	var mounts []sys.Mount
	for _, path := range shared {
		mounts = append(mounts, sys.Mount{Source: path, Target: Dir + path, Flags: unix.MS_BIND | unix.MS_REC})
	}
	for _, dir := range replacedDirs() {
		if exists(dir) {
			mounts = append(mounts, sys.Mount{Source: Dir + dir, Target: dir, Flags: unix.MS_BIND | unix.MS_REC})
		}
	}
	return mounts, nil
}

// inUse reports whether there is any content at or below path. Mount points of earlier runs are empty.
func inUse(path string) (found bool) {
	_ = filepath.Walk(path, func(_ string, info os.FileInfo, err error) error {
		if found = err == nil && !info.IsDir() && info.Size() > 0; found {
			return filepath.SkipAll
		}
		return nil
	})
	return found
}

func within(path string, dirs []string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool { return strings.HasPrefix(path+"/", dir+"/") })
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
