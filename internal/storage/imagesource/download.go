package imagesource

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/catalog"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/fetch"
)

const (
	// checksumTimeout lets a server build or download an image before it responds with the checksum.
	checksumTimeout = 30 * time.Minute
	// slowResponse is how long the checksum may take before the user is told why.
	slowResponse = 10 * time.Second
	// maxAttempts bounds the number of connections of one download that end early.
	maxAttempts = 8
	// retryDelay is the pause before the first reconnection. It doubles each time.
	retryDelay = 100 * time.Millisecond
)

// Resolve returns the image with its current checksum.
func (c Client) Resolve(ctx context.Context, image catalog.Image) (catalog.Image, error) {
	if image.ChecksumURL == "" {
		return image, nil
	}
	from := fetch.Source{URL: image.ChecksumURL, Proxy: c.Proxy, Timeout: checksumTimeout}
	c.logf("waiting for the checksum from %s", from)
	slow := time.AfterFunc(cmp.Or(c.slowAfter, slowResponse), func() {
		c.logf("NOTE: the source has not answered yet; if it builds %s first, as a lab does, that takes minutes",
			image.Name)
	})
	text, err := fetch.ReadAll(ctx, from, maxDocument)
	slow.Stop()
	if err != nil {
		return image, fmt.Errorf("image %s: %w", image.Name, err)
	}
	sum, found := catalog.FindChecksum(text, image.FileName())
	if !found {
		return image, model.Errorf(model.ErrInvalid, "image %s: %s has no SHA-256 or SHA-512 checksum for %s",
			image.Name, from, image.FileName())
	}
	image.Checksum, image.ChecksumURL = sum, ""
	return image, nil
}

// ChecksumOf returns the checksum of a resolved image.
func ChecksumOf(image catalog.Image) fetch.Checksum {
	algorithm, value, _ := strings.Cut(image.Checksum, ":")
	return fetch.Checksum{Algorithm: algorithm, Value: value}
}

// Download passes a resolved image to use, decompressed, after it has verified the whole file. size is 0 if it is not
// known. Of an interrupted download, the received part stays for the next call; in all other cases nothing is left.
func (c Client) Download(ctx context.Context, image catalog.Image, use func(r io.Reader, size int64) error) error {
	if image.CopyName() == "" {
		return model.Invalidf("checksum", "image %s has no checksum", image.Name)
	}
	sum := ChecksumOf(image)
	p, err := openPartial(ctx, filepath.Join(c.Dir, "downloads"), sum.Value)
	if err != nil {
		return fmt.Errorf("image %s: %w", image.Name, err)
	}
	defer p.close()
	if err := c.finishDownload(ctx, p, fetch.Source{URL: image.URL, Proxy: c.Proxy}, sum); err != nil {
		return fmt.Errorf("image %s: %w", image.Name, err)
	}
	c.logf("%s checksum verified", sum.Algorithm)
	storage.Phase(ctx, model.PhaseCopy)
	plain, err := fetch.Decompress(ctx, p.reader(), image.Compression)
	if err != nil {
		return fmt.Errorf("image %s: %w", image.Name, err)
	}
	defer plain.Close()
	if image.Compression != "" {
		return use(plain, 0)
	}
	return use(plain, p.size)
}

// finishDownload downloads what p lacks, and verifies the checksum of the whole file.
func (c Client) finishDownload(ctx context.Context, p *partialDownload, from fetch.Source, sum fetch.Checksum) error {
	resumed := p.size > 0
	if resumed && p.verify(ctx, sum) == nil {
		return nil
	}
	c.logf("downloading %s", from)
	storage.Phase(ctx, model.PhaseDownload)
	if err := c.receive(ctx, p, from); err != nil {
		if p.keep = p.size > 0 && !errors.Is(err, storage.ErrNoSpace); p.keep {
			return fmt.Errorf("%w; a retry continues after %s", err, units.FormatBytes(p.size))
		}
		return err
	}
	storage.Phase(ctx, model.PhaseVerify)
	err := p.verify(ctx, sum)
	if errors.Is(err, model.ErrInvalid) && resumed { // a power loss may have damaged the earlier part
		if err := p.truncate(0); err != nil {
			return err
		}
		return c.finishDownload(ctx, p, from, sum)
	}
	return err
}

// receive appends the rest of the file to p. It reconnects only to a server that has sent something.
func (c Client) receive(ctx context.Context, p *partialDownload, from fetch.Source) error {
	for attempt := 1; ; attempt++ {
		before := p.size
		err := c.receiveOnce(ctx, p, from)
		if !errors.Is(err, model.ErrUnavailable) || attempt == maxAttempts || attempt == 1 && p.size == before {
			return err
		}
		c.logf("%v; retrying", err)
		if !wait.Sleep(ctx, retryDelay<<(attempt-1)) {
			return err
		}
	}
}

func (c Client) receiveOnce(ctx context.Context, p *partialDownload, from fetch.Source) error {
	body, start, size, err := fetch.OpenAt(ctx, from, p.size)
	if err != nil {
		return err
	}
	defer body.Close()
	if start > 0 {
		c.logf("resuming after %s", units.FormatBytes(start))
	}
	if err := p.truncate(start); err != nil {
		return err
	}
	return p.append(ctx, body, size)
}

// Save downloads a resolved image to a file, which appears only when it is complete.
func (c Client) Save(ctx context.Context, image catalog.Image, path string) error {
	return c.Download(ctx, image, func(r io.Reader, _ int64) error {
		f, err := os.CreateTemp(filepath.Dir(path), ".download-")
		if err != nil {
			return err
		}
		defer func() { _ = os.Remove(f.Name()) }() // it is gone after the rename
		_, err = io.Copy(f, r)
		if err := errors.Join(err, f.Chmod(0o644), f.Sync(), f.Close()); err != nil {
			return fmt.Errorf("write %s: %w", path, err)
		}
		return os.Rename(f.Name(), path)
	})
}
