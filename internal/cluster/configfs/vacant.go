package configfs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"sauh.dev/sauh/internal/host/sys"
)

// CheckVacant returns an error if a mount on dir would hide something. dir may be missing, empty, or an earlier mount
// of this package.
func CheckVacant(dir string) error {
	switch existing, err := sys.MountedOn(dir); {
	case err != nil || existing.Type == "fuse."+fileSystem:
		return err
	case existing.Type != "":
		return fmt.Errorf("a file system of type %s is mounted on %s", existing.Type, dir)
	}
	switch info, err := os.Lstat(dir); {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	case !info.IsDir():
		return fmt.Errorf("%s is not a directory", dir)
	}
	entries, err := os.ReadDir(dir)
	if len(entries) > 0 {
		return fmt.Errorf("%s is not empty", dir)
	}
	return err
}
