package imageserver

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/catalog"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage/imagesource"
	"sauh.dev/sauh/internal/vm/osimage"
)

// offered returns the entries of the index, without contacting a publisher.
func (s *Server) offered() []catalog.Image {
	var candidates, all []catalog.Image
	for _, source := range s.publishers {
		candidates = append(candidates, source.Images...)
	}
	for _, release := range slices.Backward(osimage.Releases()) {
		name, title := "debian:"+release, "Debian "+release
		candidates = append(candidates,
			catalog.Image{Name: name, Kind: catalog.VM, Title: title, User: "debian", Format: "qcow2"},
			catalog.Image{Name: name, Kind: catalog.CT, Title: title})
	}
	for _, c := range candidates {
		if slices.ContainsFunc(all, sameAs(c)) {
			continue
		}
		// Only the publisher's index tells how a template is compressed. Nodes recognize that by its content.
		format := cmp.Or(c.Format, osimage.TemplateExtension[1:])
		url := c.Kind + "/" + strings.ReplaceAll(c.Name, ":", "_") + "." + format
		all = append(all, catalog.Image{
			Name: c.Name, Kind: c.Kind, Title: c.Title, User: c.User, NoSSH: c.NoSSH, CPU: c.CPU,
			URL: url, ChecksumURL: url + ".sha256",
		})
	}
	return all
}

// get returns the publisher's current version of an image. If the publisher is unreachable, it returns the version that
// was downloaded last, or else builds the image.
func (s *Server) get(ctx context.Context, image catalog.Image) (string, error) {
	release, isDebian := strings.CutPrefix(image.Name, "debian:")
	if len(s.publishers) > 0 {
		dir := filepath.Join(s.dir, filepath.FromSlash(image.URL))
		path, err := s.download(ctx, image, dir)
		if !errors.Is(err, model.ErrUnavailable) && !errors.Is(err, model.ErrNotFound) {
			return path, err
		}
		if earlier := versions(dir); len(earlier) > 0 {
			s.log.Printf("%v; using an earlier download", err)
			return earlier[0], nil
		}
		if !isDebian || !slices.Contains(osimage.Releases(), release) {
			return "", fmt.Errorf("%w; without the publisher, the lab can provide only debian:%s", err,
				strings.Join(osimage.Releases(), " and debian:"))
		}
		s.log.Print(err)
	}
	s.log.Printf("building %s (%s), unless the cache has it", image.Name, image.Kind)
	return s.build(ctx, image.Kind, osimage.Options{Release: release})
}

// download keeps the current version of an image in dir, and removes the others.
func (s *Server) download(ctx context.Context, wanted catalog.Image, dir string) (string, error) {
	c := imagesource.Client{Dir: s.dir, Log: s.log.Printf}
	i := slices.IndexFunc(s.publishers, func(p catalog.Source) bool {
		return slices.ContainsFunc(p.Images, sameAs(wanted))
	})
	if i < 0 {
		return "", model.Errorf(model.ErrNotFound, "no publisher has %s", wanted.Name)
	}
	listed, err := c.Fetch(ctx, s.publishers[i])
	if err != nil {
		return "", err
	}
	j := slices.IndexFunc(listed, sameAs(wanted))
	if j < 0 {
		return "", model.Errorf(model.ErrNotFound, "image source %s no longer has %s",
			s.publishers[i].Name, wanted.Name)
	}
	image, err := c.Resolve(ctx, listed[j])
	if err != nil {
		return "", err
	}
	path, earlier := filepath.Join(dir, image.CopyName()), versions(dir)
	if slices.Contains(earlier, path) {
		return path, nil
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", err
	}
	if err := c.Save(ctx, image, path); err != nil {
		return "", err
	}
	for _, old := range earlier {
		_ = os.Remove(old) // the next download tries again
	}
	return path, nil
}

// versions returns the complete downloads in dir.
func versions(dir string) (paths []string) {
	entries, _ := os.ReadDir(dir) // it does not exist before the first download
	for _, e := range entries {
		if catalog.IsReserved(e.Name()) {
			paths = append(paths, filepath.Join(dir, e.Name()))
		}
	}
	return paths
}

func sameAs(a catalog.Image) func(catalog.Image) bool {
	return func(b catalog.Image) bool { return a.Name == b.Name && a.Kind == b.Kind }
}

// file is an image in a cache, which other labs and `sauh image build --fresh` can replace.
type file struct {
	path, sha256 string
	info         os.FileInfo
}

func readFile(path string) (file, error) {
	f, err := os.Open(path)
	if err != nil {
		return file{}, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return file{}, err
	}
	sum := sha256.New()
	if _, err := io.Copy(sum, f); err != nil {
		return file{}, err
	}
	return file{path: path, sha256: fmt.Sprintf("%x", sum.Sum(nil)), info: info}, nil
}

func (f file) unchanged() bool {
	now, err := os.Stat(f.path)
	return err == nil && os.SameFile(now, f.info) && now.ModTime().Equal(f.info.ModTime())
}
