package daemons

import (
	"errors"
	"os"
	"path/filepath"

	"sauh.dev/sauh/internal/host/sys"
)

// lazyBcrypt defers the import of bcrypt until it is used. Each manager module runs in its own Python interpreter and
// imports bcrypt, but bcrypt 4 can be loaded by only one of them. Without this, no module of Debian 13's Ceph 18 loads.
const lazyBcrypt = `# Written by Sauh: load bcrypt only in the manager modules that use it.
import importlib
import os
import sys


def __getattr__(name):
    if name.startswith("_"):
        raise AttributeError(name)
    here = os.path.dirname(__file__)
    if here in sys.path:
        sys.path[:] = [path for path in sys.path if path != here]
        del sys.modules[__name__]
    return getattr(importlib.import_module(__name__), name)
`

// pythonPath is the PYTHONPATH of a manager.
func (d Daemon) pythonPath(lib string) string { return filepath.Join(d.dir(lib), "python") }

// preparePython puts lazyBcrypt in a manager's PYTHONPATH.
func (k *Supervisor) preparePython(d Daemon) error {
	return WritePythonPath(d.pythonPath(k.lib))
}

// WritePythonPath fills a directory that must be in a manager's PYTHONPATH.
func WritePythonPath(dir string) error {
	file := filepath.Join(dir, "bcrypt.py")
	if err := sys.WriteFile(file, []byte(lazyBcrypt)); err != nil {
		return err
	}
	return errors.Join(os.Chmod(dir, 0o755), os.Chmod(file, 0o644))
}
