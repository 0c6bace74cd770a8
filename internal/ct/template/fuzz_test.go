package template_test

import (
	"archive/tar"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/ct/template"
	"sauh.dev/sauh/internal/testutil"
)

// No sequence of files, links and whiteouts in the layers of an image changes anything outside of the root. Each
// three bytes of plan choose an entry's type, name and target, so that no path leads out of the test's directory.
func FuzzLayers(f *testing.F) {
	f.Add([]byte{2, 0, 0, 0, 2, 0, 5, 0, 0, 0, 5, 0, 0, 6, 0})
	f.Add([]byte{1, 0, 0, 0, 2, 0, 3, 1, 3, 5, 0, 0, 0, 7, 0, 2, 1, 1})
	f.Fuzz(func(t *testing.T, plan []byte) {
		dir := t.TempDir()
		inside, outside := filepath.Join(dir, "1/2/root"), filepath.Join(dir, "1/2/outside")
		testutil.Must(t, os.MkdirAll(inside, 0o755))
		testutil.Must(t, os.Mkdir(outside, 0o755))
		testutil.Must(t, os.WriteFile(filepath.Join(outside, "f"), []byte("kept"), 0o600))
		names := []string{
			"a", "b", "a/f", "b/f", "a/b", "a/.wh.f", "a/.wh..wh..opq", ".wh.a", ".wh..wh..opq", "b/.wh.f", ".wh.",
			".wh..",
			"../outside/f", "../outside/.wh.f", outside + "/f", ".",
		}
		targets := []string{outside, "../outside", outside + "/f", "a/f", "../outside/f", "a", "b"}
		layers := [][]entry{nil}
		for b := range slices.Chunk(plan[:min(len(plan), 60)/3*3], 3) {
			name, target, last := names[int(b[1])%len(names)], targets[int(b[2])%len(targets)], &layers[len(layers)-1]
			switch kind := b[0] % 6; kind {
			case 0:
				*last = append(*last, file(name, "new"))
			case 5:
				layers = append(layers, nil)
			default:
				flags := []byte{1: tar.TypeDir, tar.TypeSymlink, tar.TypeLink, tar.TypeFifo}
				*last = append(*last, special(flags[kind], name, target))
			}
		}
		var packed [][]byte
		for _, entries := range layers {
			packed = append(packed, pack(t, entries...))
		}
		root := testutil.Value(os.OpenFile(inside, unix.O_PATH, 0))(t)
		defer root.Close()
		_, _ = unpackInto(t.Context(), t, root, newImage(t).archive(runtime.GOARCH, packed...), template.Options{})
		wantFiles(t, outside, map[string]string{"f": "kept"})
		var stat unix.Stat_t
		if err := unix.Stat(filepath.Join(outside, "f"), &stat); err != nil || stat.Nlink != 1 ||
			stat.Mode&0o777 != 0o600 {
			t.Errorf("the file outside has %d links and the mode %o: %v", stat.Nlink, stat.Mode, err)
		}
	})
}
