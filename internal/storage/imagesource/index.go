package imagesource

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/catalog"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage/fetch"
)

// maxDocument bounds indexes, signatures and checksum files. It is enough for several thousand images.
const maxDocument = 4 << 20

// Client reads sources. Any number of clients and processes can share a directory.
type Client struct {
	// Dir keeps the indexes that were read last, and unfinished downloads. It is created.
	Dir string
	// Proxy is used for HTTP and HTTPS. If it is nil, the proxy environment variables apply.
	Proxy *url.URL
	// Log receives the steps of a download. It may be nil.
	Log func(format string, args ...any)
	// Fetched receives each index that was read and verified. It may be nil.
	Fetched func(context.Context, catalog.Source, []catalog.Image)

	slowAfter time.Duration // replaces slowResponse in tests
}

func (c Client) logf(format string, args ...any) {
	if c.Log != nil {
		c.Log(format, args...)
	}
}

// Fetch returns the images that a source offers now, and saves its index.
func (c Client) Fetch(ctx context.Context, s catalog.Source) ([]catalog.Image, error) {
	if !s.HasIndex() {
		return s.Images, nil
	}
	var images []catalog.Image
	text, err := c.readIndex(ctx, s)
	if err == nil {
		images, err = parse(s, text)
	}
	if err == nil {
		err = sys.WriteFile(c.indexFile(s), text)
	}
	if err != nil {
		return nil, fmt.Errorf("image source %s: %w", s.Name, err)
	}
	if c.Fetched != nil {
		c.Fetched(ctx, s, images)
	}
	return images, nil
}

// Saved returns a source's images without contacting it, and when its index was read here. known is false if the source
// has an index that no node has read; images are then those that it is expected to list.
func (c Client) Saved(s catalog.Source) (images []catalog.Image, read time.Time, known bool) {
	images, read, known = c.savedLocally(s)
	have := map[[2]string]bool{}
	for _, i := range images {
		have[[2]string{i.Name, i.Kind}] = true
	}
	more := slices.DeleteFunc(slices.Clone(s.Listed), func(i catalog.Image) bool {
		return have[[2]string{i.Name, i.Kind}]
	})
	return slices.Concat(images, more), read, known || s.Listed != nil
}

func (c Client) savedLocally(s catalog.Source) (images []catalog.Image, read time.Time, known bool) {
	if !s.HasIndex() {
		return s.Images, read, true
	}
	info, err := os.Stat(c.indexFile(s))
	if err != nil {
		return s.Images, read, false
	}
	text, err := os.ReadFile(c.indexFile(s))
	if err == nil {
		images, err = parse(s, text)
	}
	if err != nil {
		return s.Images, read, false
	}
	return images, info.ModTime(), true
}

// indexFile returns the path of a source's saved index. It depends on the signing key, so that an index is not trusted
// after its key was replaced.
func (c Client) indexFile(s catalog.Source) string {
	return filepath.Join(c.Dir, "indexes", fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, s.Type, " ", s.URL, s.Key))))
}

// readIndex returns the verified text of an index. As in Proxmox VE, the signature covers the uncompressed text.
func (c Client) readIndex(ctx context.Context, s catalog.Source) ([]byte, error) {
	text, err := fetch.ReadAll(ctx, fetch.Source{URL: s.URL, Proxy: c.Proxy}, maxDocument)
	if err != nil {
		return nil, err
	}
	plainURL, compressed := strings.CutSuffix(s.URL, ".gz")
	if compressed {
		plain, err := gzip.NewReader(bytes.NewReader(text))
		if err == nil {
			text, err = io.ReadAll(io.LimitReader(plain, maxDocument+1))
		}
		if err != nil || len(text) > maxDocument {
			return nil, model.Errorf(model.ErrInvalid, "%s is not a gzip file with at most %d MiB of content", s.URL,
				maxDocument>>20)
		}
	}
	if s.Key == nil {
		return text, nil
	}
	signature, err := fetch.ReadAll(ctx, fetch.Source{URL: plainURL + ".asc", Proxy: c.Proxy}, maxDocument)
	if err != nil {
		return nil, fmt.Errorf("the index must be signed: %w", err)
	}
	return text, verify(s.Key, text, signature)
}

func parse(s catalog.Source, text []byte) ([]catalog.Image, error) {
	read := catalog.ParseIndex
	if s.Type == catalog.TypeAplinfo {
		read = catalog.ParseAplinfo
	}
	images, err := read(text, s.URL)
	protection, origin := "", s.Origin()
	if s.Key != nil {
		protection = "the signature"
	} else if s.UsesHTTPS() {
		protection = "the index's HTTPS"
	}
	for n, image := range images {
		if protection != "" && strings.HasPrefix(image.ChecksumURL, "http:") {
			return nil, model.Errorf(model.ErrInvalid, "%s does not protect %s, because its checksum-url "+
				"uses plain HTTP; use checksum, or HTTPS", protection, image.Name)
		}
		images[n].Source, images[n].Origin = s.Name, origin
	}
	return images, err
}

// Find returns an image from the current index of the first enabled source that lists it. It skips an unreachable
// source only if its saved index lacks the image, because another source's image is no substitute. Errors:
// model.ErrNotFound.
func (c Client) Find(ctx context.Context, sources []catalog.Source, name, kind string) (catalog.Image, error) {
	return find(sources, name, kind, func(s catalog.Source) ([]catalog.Image, error) {
		images, err := c.Fetch(ctx, s)
		if err != nil {
			if saved, _, known := c.Saved(s); known && indexOf(saved, name, kind) < 0 {
				return saved, nil
			}
		}
		return images, err
	})
}

// FindSaved is [Client.Find] for the images that are known already. It contacts only sources of which nothing is known.
// The result may lack a URL.
func (c Client) FindSaved(ctx context.Context, sources []catalog.Source, name, kind string) (catalog.Image, error) {
	return find(sources, name, kind, func(s catalog.Source) ([]catalog.Image, error) {
		if images, _, known := c.Saved(s); known || images != nil {
			return images, nil
		}
		return c.Fetch(ctx, s)
	})
}

func indexOf(images []catalog.Image, name, kind string) int {
	return slices.IndexFunc(images, func(i catalog.Image) bool { return i.Name == name && i.Kind == kind })
}

func find(
	sources []catalog.Source, name, kind string, list func(catalog.Source) ([]catalog.Image, error),
) (catalog.Image, error) {
	var seen []catalog.Image
	for _, s := range sources {
		if s.Disabled || s.Type == catalog.TypeAplinfo && kind != catalog.CT {
			continue
		}
		images, err := list(s)
		if err != nil {
			return catalog.Image{}, fmt.Errorf("%w; to use other sources, run `sauh image source set %s --disable`",
				err, s.Name)
		}
		if i := indexOf(images, name, kind); i >= 0 {
			return images[i], nil
		}
		seen = append(seen, images...)
	}
	return catalog.Image{}, notFound(seen, name, kind)
}

// notFound returns the error for a missing image, which lists the other versions of the distribution.
func notFound(all []catalog.Image, name, kind string) error {
	what, hint := "VM image", ""
	if kind == catalog.CT {
		what = "container template"
	}
	distribution, _, _ := strings.Cut(strings.ToLower(name), ":")
	var similar []string
	for _, i := range all {
		if i.Kind == kind && strings.HasPrefix(i.Name+":", distribution+":") && !slices.Contains(similar, i.Name) {
			similar = append(similar, i.Name)
		}
	}
	switch {
	case similar != nil:
		hint = ", but it has " + strings.Join(similar, ", ")
	case indexOf(all, name, catalog.VM) >= 0:
		hint = ", only a VM image"
	case indexOf(all, name, catalog.CT) >= 0:
		hint = ", only a container template"
	}
	return model.Errorf(model.ErrNotFound, "the catalog has no %s %q%s; see `sauh image list`", what, name, hint)
}
