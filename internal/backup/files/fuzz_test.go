package files

import (
	"archive/tar"
	"path"
	"strings"
	"testing"
)

// An index has each accepted entry, and none below a file or a symbolic link. A line is TYPE NAME [TARGET].
func FuzzIndex(f *testing.F) {
	f.Add("5 a\n0 a/f\n1 b a/f\n2 c/d /etc\n0 c/d/passwd\n")
	f.Add("0 a/b\n2 a x\n")
	f.Fuzz(func(t *testing.T, text string) {
		x := newIndex("")
		for line := range strings.Lines(text) {
			words := append(strings.Fields(line), "0", "", "")
			h := &tar.Header{Typeflag: words[0][0], Name: path.Join("/", words[1]), Linkname: path.Join("/", words[2])}
			if x.add(h, 1) != nil {
				break
			}
			if _, ok := x.find(h.Name); !ok && entryType(h.Typeflag) != "" {
				t.Errorf("the index lacks %q", h.Name)
			}
		}
		x.visit("/", node{kind: tar.TypeDir}, func(name string, _ node) {
			if parent, _ := x.find(path.Dir(name)); parent.kind != tar.TypeDir {
				t.Errorf("%q is below an entry of the type %q", name, parent.kind)
			}
		})
	})
}
