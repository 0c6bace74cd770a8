package lvm

import (
	"io"
	"os"
	"path/filepath"
	"testing"

	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/storagetest"
	"sauh.dev/sauh/internal/testutil"
)

func TestTheHolesOfAnImageCountAsProgress(t *testing.T) {
	const size = 4 * stride
	f := testutil.Value(os.Create(filepath.Join(t.TempDir(), "image")))(t)
	defer f.Close()
	testutil.Value(f.WriteAt([]byte{1}, size-1))(t)
	var seen storagetest.ProgressRecorder
	w := seen.Writer(t, io.Discard)
	storage.ExpectBytes(w, size)
	testutil.Must(t, sendImage(t.Context(), w, "", size, f, nil))
	seen.Check(t)
}
