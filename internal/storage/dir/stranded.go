package dir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// strandedError reports a storage with stranded files: its file system is not mounted, and the directory below the
// mount point holds files, as Sauh 0.2.0 could leave it. Guests may run from those files, so the operations that create
// nothing still work; see allowedWhenStranded.
type strandedError struct{ error }

func (e strandedError) Unwrap() error { return e.error }

func isStranded(err error) bool { return errors.As(err, new(strandedError)) }

// allowedWhenStranded reports whether a kind of operation is needed to run a guest, back it up or move its disks away.
func allowedWhenStranded(kind string) bool {
	switch kind {
	case "Attach", "FileToImport", "Source", "List", "Identity", "Lineage", "Scratch", "CheckUnused", "Delete",
		"Markers", "SnapshotMaker", "Snapshots", "DeleteSnapshot", "Snippet", "ListSnippets", "DeleteSnippet":
		return true
	}
	return false
}

// unmountedError is the error for a directory whose file system is not mounted. mount is the remedy that mounts it, and
// accept is the remedy for a directory that is not meant to be on that file system.
func (d *Driver) unmountedError(problem, mount, accept string) error {
	c, file := d.cfg, firstFile(d.cfg.Path)
	remedy := fmt.Sprintf("%s, or, only if the storage belongs on this node's own disk, %s", mount, accept)
	switch {
	case file == "":
		return storage.Unreachablef("storage %s is not available: %s; %s", c.Name, problem, remedy)
	case c.WasMounted: // the guests have run without these files, which may be outdated copies of their disks
		return storage.Unreachablef("storage %s is not available: %s, and a mount would hide files on this node's "+
			"own disk, such as %s; move them out of %s, and then %s", c.Name, problem, file, c.Path, remedy)
	}
	return strandedError{
		model.Errorf(storage.ErrUnavailable, "storage %s accepts no new files: %s, and a mount would hide files on "+
			"this node's own disk, such as %s; move the disks to another storage with "+
			"`sauh vm disk move ID DISK --storage NAME --delete` (`sauh ct` for a container) and the other files out "+
			"of %s, and then %s",
			c.Name, problem, file, c.Path, remedy),
	}
}

// firstFile returns the name of a file below dir that is not one of Sauh's markers or incomplete files, or "".
func firstFile(dir string) (found string) {
	_ = fs.WalkDir(os.DirFS(dir), ".", func(name string, e fs.DirEntry, err error) error {
		switch {
		case err != nil:
		case e.IsDir() && e.Name() == ".sauh":
			return fs.SkipDir
		case e.Type().IsRegular() && !strings.HasPrefix(e.Name(), PartPrefix):
			found = name
			return fs.SkipAll
		}
		return nil
	})
	return found
}

// callIfAvailable runs f if the storage is available for that kind of operation.
func (d *Driver) callIfAvailable[T any](kind string, f func() (T, error)) (result T, err error) {
	refusal := d.check()
	if refusal != nil && (!isStranded(refusal) || !allowedWhenStranded(kind)) {
		return result, refusal
	}
	// a missing volume may be on the unmounted file system
	if result, err = f(); refusal != nil && errors.Is(err, storage.ErrNotFound) {
		return result, storage.Unreachablef("%v", refusal)
	}
	return result, err
}
