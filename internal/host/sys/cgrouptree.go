//go:build linux

package sys

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/moby/sys/mountinfo"
)

// Cgroup2Root returns the mount point of cgroup v2, from /proc/self/mountinfo.
func Cgroup2Root() (string, error) {
	mounts, err := mountinfo.GetMounts(mountinfo.FSTypeFilter("cgroup2"))
	if err != nil {
		return "", err
	}
	for _, m := range mounts {
		if m.Root == "/" {
			return m.Mountpoint, nil
		}
	}
	return "", errors.New("cgroup v2 is not mounted: mount it with `mount -t cgroup2 none /sys/fs/cgroup`")
}

// MakeCgroup creates the cgroup at dir and enables all of its controllers for its children. It fails with fs.ErrExist
// if the cgroup exists.
func MakeCgroup(dir string) error {
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	return DelegateControllers(dir)
}

// DelegateControllers enables all controllers of the cgroup at dir for its children.
func DelegateControllers(dir string) error {
	text, err := os.ReadFile(filepath.Join(dir, "cgroup.controllers"))
	if err != nil {
		return err
	}
	for name := range strings.FieldsSeq(string(text)) {
		err := os.WriteFile(filepath.Join(dir, "cgroup.subtree_control"), []byte("+"+name), 0)
		if err != nil {
			return fmt.Errorf("enable controller %s below %s: %w", name, dir, err)
		}
	}
	return nil
}

// CgroupTree lists the cgroups at dir and below, children before their parents.
func CgroupTree(dir string) ([]string, error) {
	var dirs []string
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err == nil && d.IsDir() {
			dirs = append(dirs, path)
		}
		return err
	})
	slices.Reverse(dirs)
	return dirs, err
}

// CgroupProcesses lists the processes in the cgroup at dir and below, as the caller's pid namespace numbers them.
func CgroupProcesses(dir string) ([]int, error) {
	dirs, err := CgroupTree(dir)
	var pids []int
	for _, d := range dirs {
		text, readErr := os.ReadFile(filepath.Join(d, "cgroup.procs"))
		if readErr != nil {
			continue // it was removed in between
		}
		for w := range strings.FieldsSeq(string(text)) {
			if pid, err := strconv.Atoi(w); err == nil {
				pids = append(pids, pid)
			}
		}
	}
	slices.Sort(pids)
	return pids, err
}

// JoinCgroup moves the calling process into the cgroup at dir.
func JoinCgroup(dir string) error {
	return os.WriteFile(filepath.Join(dir, "cgroup.procs"), []byte("0"), 0)
}

// LeaveCPUCgroupV1 moves the calling process to the root of the cgroup v1 cpu
// hierarchy, if there is one: below it a kernel with RT_GROUP_SCHED refuses
// real-time scheduling to groups without a share of it.
func LeaveCPUCgroupV1() error {
	mounts, err := mountinfo.GetMounts(mountinfo.FSTypeFilter("cgroup"))
	if err != nil {
		return err
	}
	for _, m := range mounts {
		if slices.Contains(strings.Split(m.VFSOptions, ","), "cpu") {
			return JoinCgroup(m.Mountpoint)
		}
	}
	return nil
}
