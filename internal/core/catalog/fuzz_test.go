package catalog_test

import (
	"cmp"
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/catalog"
	"sauh.dev/sauh/internal/core/model"
)

// An index comes from another host, so it must not choose where its images are stored.
func FuzzIndexes(f *testing.F) {
	sum := strings.Repeat("ab", 32)
	f.Add([]byte(`{"images": [{"name": "debian:13", "kind": "qemu", "url": "d.qcow2.xz", "checksum": "sha256:` + sum +
		`"}]}`))
	f.Add([]byte("Package: debian-13-standard\nVersion: 13.1-2\nType: lxc\nOS: debian\nLocation: system/d.tar.zst\n" +
		"sha512sum: " + sum + sum + "\nDescription: Debian\n more\n"))
	f.Add([]byte("index: lab\n\turl http://192.0.2.1:8080/index.json\n"))
	f.Add([]byte("SHA256 (d.qcow2) = " + sum + "\n" + sum + " *d.qcow2\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		for _, parse := range []func([]byte, string) ([]catalog.Image, error){
			catalog.ParseIndex, catalog.ParseAplinfo,
		} {
			images, err := parse(text, "https://images.example/index")
			if err != nil && !errors.Is(err, model.ErrInvalid) {
				t.Errorf("got %v, want ErrInvalid", err)
			}
			for _, image := range images {
				image.Checksum = cmp.Or(image.Checksum, "sha256:"+sum) // as fetched from ChecksumURL
				if name := image.CopyName(); !filepath.IsLocal(name) || filepath.Base(name) != name {
					t.Errorf("%+v is stored as %q", image, name)
				}
			}
		}
		if _, err := catalog.ParseSources(text, nil); err != nil && !errors.Is(err, model.ErrInvalid) {
			t.Errorf("sources: got %v, want ErrInvalid", err)
		}
		if got, found := catalog.FindChecksum(text, "d.qcow2"); found && len(got) != len("sha256:")+64 &&
			len(got) != len("sha512:")+128 {
			t.Errorf("got the checksum %q", got)
		}
	})
}
