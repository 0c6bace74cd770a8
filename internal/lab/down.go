package lab

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/host/sys"
)

// killTimeout is far longer than the milliseconds that a kill takes. A process that outlasts it is stuck in the kernel.
const killTimeout = 30 * time.Second

// Down removes the named lab: its processes, namespaces, cgroups and, unless keepData is set, its directory. It is
// idempotent and does not need the supervisor (the lab's main process), so it also works after a crash. It returns
// descriptions of what it removed. Files that do not belong to a lab are never removed.
func Down(ctx context.Context, name string, keepData bool) ([]string, error) {
	if err := validateName(name); err != nil {
		return nil, err
	}
	if err := needRoot(); err != nil {
		return nil, err
	}
	p, err := readLocation(name)
	if err != nil {
		return nil, err
	}
	removed, err := removeCgroup(ctx, p.Cgroup)
	if err != nil {
		return removed, fmt.Errorf("stop lab %q: %w", name, err)
	}
	more, err := removeDir(p.Dir, keepData)
	removed = append(removed, more...)
	if err != nil {
		return removed, fmt.Errorf("remove lab %q: %w", name, err)
	}
	return removed, errors.Join(remove(locationPath(name)), removeIfEmpty(filepath.Dir(locationPath(name))))
}

// removeCgroup kills all processes in the cgroup and removes it. The supervisor is pid 1 of a pid namespace and the
// only holder of the lab's other namespaces, so interfaces and mounts disappear with it.
func removeCgroup(ctx context.Context, dir string) ([]string, error) {
	if !exists(dir) {
		return nil, nil
	}
	pids, err := sys.CgroupProcesses(dir)
	if err != nil {
		return nil, err
	}
	tree, err := sys.CgroupTree(dir)
	if err != nil {
		return nil, err
	}
	if err := sys.Cgroup(dir).Kill(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, killTimeout)
	defer cancel()
	if err := sys.Cgroup(dir).WaitEmpty(ctx); err != nil {
		return nil, err
	}
	if err := sys.Cgroup(dir).Remove(); err != nil {
		return nil, err
	}
	return []string{fmt.Sprintf("%d processes", len(pids)), fmt.Sprintf("%d cgroups under %s", len(tree), dir)}, nil
}

// removeDir removes the entries that a lab creates, and the directory if it is then empty.
func removeDir(dir string, keepData bool) ([]string, error) {
	if !exists(configPath(dir)) {
		return nil, nil
	}
	names := []string{controlPath(dir), binaryPath(dir), binaryPath(dir) + ".new", runPath(dir)}
	if !keepData {
		// The configuration file marks the directory as a lab. Remove it last, so that an interrupted Down can be
		// repeated.
		names = append(names, nasPath(dir), nodesPath(dir), bmcPath(dir), setupPath(dir), logPath(dir), configPath(dir))
	}
	for _, name := range names {
		if err := os.RemoveAll(name); err != nil {
			return nil, err
		}
	}
	if keepData {
		return nil, nil
	}
	if err := removeIfEmpty(dir); err != nil {
		return nil, err
	}
	// StateRoot stays, because it is a mount point for processes in the lab's Debian system (package system)
	return []string{dir}, nil
}

func remove(path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func removeIfEmpty(dir string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) || err == nil && len(entries) > 0 {
		return nil
	} else if err != nil {
		return err
	}
	// Another lab may have started meanwhile, or the directory is a mount point.
	if err := remove(dir); !errors.Is(err, syscall.ENOTEMPTY) && !errors.Is(err, syscall.EBUSY) {
		return err
	}
	return nil
}
