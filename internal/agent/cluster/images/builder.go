package images

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"sauh.dev/sauh/internal/core/catalog"
	"sauh.dev/sauh/internal/vm/osimage"
)

// BuildDebian is the usual value of Deps.Build.
func BuildDebian(ctx context.Context, kind string, o osimage.Options) (string, error) {
	if kind == catalog.CT {
		return osimage.DebianTemplate(ctx, o)
	}
	o.Include = append(o.Include, osimage.GuestAgent)
	return osimage.Debian(ctx, o)
}

// buildable returns the images of a source of type builder.
func buildable(source catalog.Source) []catalog.Image {
	var all []catalog.Image
	for _, release := range osimage.Releases() {
		vm := catalog.Image{
			Name: "debian:" + release, Kind: catalog.VM, Title: "Debian " + release, User: "debian", Format: "qcow2",
			Source: source.Name, Origin: source.Origin(),
		}
		ct := vm
		ct.Kind, ct.User, ct.Format = catalog.CT, "root", osimage.TemplateExtension[1:]
		all = append(all, vm, ct)
	}
	return all
}

// build is [Service.prepare] for a builder. The caller holds the image's lock. apt verifies the packages.
func (s *Service) build(
	ctx context.Context, image catalog.Image, mirror string, logf logFunc,
) (built catalog.Image, open opener, done func(), err error) {
	logf("building %s from Debian's packages, which takes a few minutes", image.Name)
	path, err := s.Build(ctx, image.Kind, osimage.Options{
		CacheDir: filepath.Join(s.Dir, "builds"), Release: strings.TrimPrefix(image.Name, "debian:"), Mirror: mirror,
		Fresh: true, Proxy: s.client(nil).Proxy,
	})
	if err != nil {
		return image, nil, nil, fmt.Errorf("build %s on node %s: %w", image.Name, s.Node, err)
	}
	f, err := os.Open(path)
	_ = os.Remove(path) // the storage keeps the image; if the removal fails, the next build replaces the file
	if err != nil {
		return image, nil, nil, err
	}
	sum := sha256.New()
	size, err := io.Copy(sum, f)
	if err != nil {
		f.Close()
		return image, nil, nil, err
	}
	image.Checksum = fmt.Sprintf("sha256:%x", sum.Sum(nil))
	open = func(use func(io.Reader, int64) error) error { return use(io.NewSectionReader(f, 0, size), size) }
	return image, open, func() { f.Close() }, nil
}
