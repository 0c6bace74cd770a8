package dir_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
)

// A call that is still blocked on a hung storage must not write to the caller's result.
func TestSourceTimesOutOnBlockedImage(t *testing.T) {
	path := t.TempDir()
	d, err := dir.New(dir.Config{Name: "nas", Path: path})
	if err != nil {
		t.Fatal(err)
	}
	image := filepath.Join(path, "images/100/vm-100-disk-0.raw")
	// opening it blocks until there is a writer
	if err := errors.Join(os.MkdirAll(filepath.Dir(image), 0o755), unix.Mkfifo(image, 0o600)); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	src, _, err := d.Source(ctx, "nas:100/vm-100-disk-0.raw", "")
	if diff := cmp.Diff(storage.Source{}, src); diff != "" || !errors.Is(err, storage.ErrUnavailable) {
		t.Errorf("%v\n%s", err, diff)
	}
	writer, err := os.OpenFile(image, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	writer.Close()
}
