package daemons

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
)

// postedDir is where ceph-crash, too, moves the reports that the managers have received.
const postedDir = "posted"

// PostCrashes sends this node's crash reports to the managers, for `ceph crash ls`. It does the work of ceph-crash,
// which has no key.
func (k *Supervisor) PostCrashes(ctx context.Context) error {
	lib, err := os.OpenRoot(k.lib) // Ceph's user can create symbolic links in it
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer func() { _ = lib.Close() }()
	complete, _ := fs.Glob(lib.FS(), "crash/*/done") // the pattern is valid
	for _, marker := range complete {
		if err := k.postCrash(ctx, lib, path.Dir(marker)); err != nil {
			return fmt.Errorf("post %s: %w", filepath.Join(k.lib, path.Dir(marker)), err)
		}
	}
	return nil
}

func (k *Supervisor) postCrash(ctx context.Context, lib *os.Root, dir string) error {
	report, err := lib.ReadFile(path.Join(dir, "meta"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if isCrash(report) {
		file, err := os.CreateTemp("", "sauh-crash-")
		if err != nil {
			return err
		}
		defer func() { _ = os.Remove(file.Name()) }() // a failure only leaves a small file behind
		_, err = file.Write(report)
		if err := errors.Join(err, file.Close()); err != nil {
			return err
		}
		if _, err := k.ask(ctx, "crash", "post", "--in-file", file.Name()); err != nil {
			return err
		}
	}
	if err := lib.MkdirAll(path.Join("crash", postedDir), 0o755); err != nil {
		return err
	}
	return lib.Rename(dir, path.Join("crash", postedDir, path.Base(dir)))
}

// isCrash is false for a report that a power loss truncated, and for an exception while a manager loads a module.
// Each start of Debian 13's manager writes many of those, also for disabled modules, and they would raise a health
// warning for two weeks. Ceph has a separate health check for an enabled module that the active manager cannot load.
func isCrash(report []byte) bool {
	var r struct {
		Caller string `json:"mgr_module_caller"`
	}
	return json.Unmarshal(report, &r) == nil && r.Caller != "PyModule::load_subclass_of"
}
