//go:build linux

package sys_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/host/sys"
)

func TestProgramAccessesOnlyAllowedPaths(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"given/a", "alone", "secret"} {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755),
			os.WriteFile(path, []byte(name+"\n"), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	read := func(paths ...string) (string, error) {
		var out strings.Builder
		cmd := exec.CommandContext(t.Context(), "cat", filepath.Join(dir, "given/a"), filepath.Join(dir, "alone"),
			filepath.Join(dir, "secret"))
		cmd.Stdout = &out
		if err := sys.StartWithLandlock(cmd, paths...); errors.Is(err, errors.ErrUnsupported) {
			t.Skip(err)
		} else if err != nil {
			t.Fatal(err)
		}
		err := cmd.Wait()
		return out.String(), err
	}
	if got, err := read(filepath.Join(dir, "given"), filepath.Join(dir, "alone"),
		filepath.Join(dir, "gone")); got != "given/a\nalone\n" || err == nil {
		t.Errorf("it read %q: %v", got, err)
	}
	if got, err := read(dir); got != "given/a\nalone\nsecret\n" || err != nil {
		t.Errorf("afterwards, with all: it read %q: %v", got, err)
	}
}
