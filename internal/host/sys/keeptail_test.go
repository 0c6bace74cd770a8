package sys_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
)

func TestOnlyTheEndOfAFileIsKept(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")
	text := bytes.Repeat([]byte("x"), 1<<20)
	if err := os.WriteFile(path, text, 0o600); err != nil {
		t.Fatal(err)
	}
	taken := func() int64 {
		var st unix.Stat_t
		if err := unix.Stat(path, &st); err != nil {
			t.Fatal(err)
		}
		return st.Blocks * 512
	}
	before := taken()
	if err := sys.KeepTail(path, 512<<10); err != nil || taken() != before {
		t.Errorf("a file that is not twice as long takes %d of %d bytes: %v", taken(), before, err)
	}
	if err := sys.KeepTail(path, 64<<10); errors.Is(err, unix.EOPNOTSUPP) {
		t.Skip("the file system has no holes")
	} else if err != nil {
		t.Fatal(err)
	}
	got, err := os.ReadFile(path)
	if err != nil || len(got) != len(text) || !bytes.Equal(got[len(got)-64<<10:], text[:64<<10]) || got[0] != 0 {
		t.Errorf("%d bytes remain, the first is %d: %v", len(got), got[0], err)
	}
	if taken() > 128<<10 {
		t.Errorf("the file still uses %d bytes", taken())
	}
}
