package configfs_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/testutil"
)

func TestOnlyAMissingOrEmptyDirectoryIsVacant(t *testing.T) {
	dir := t.TempDir()
	empty, link := filepath.Join(dir, "empty"), filepath.Join(dir, "link")
	testutil.Must(t, errors.Join(os.Mkdir(empty, 0o755), os.Symlink(empty, link)))
	for path, want := range map[string]bool{
		empty: true, dir + "/missing": true, dir: false, link: false, "/proc": false,
	} {
		if err := configfs.CheckVacant(path); (err == nil) != want {
			t.Errorf("%s: %v", path, err)
		}
	}
}
