package images

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/catalog"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// Ensure implements [Catalog].
func (s *Service) Ensure(ctx context.Context, r Request, logf logFunc) (string, error) {
	image, err := s.find(ctx, r.Name, r.Kind.Type())
	if err != nil {
		return "", err
	}
	for locked := false; ; locked = true {
		caches, err := s.caches(ctx, image.Kind)
		if err != nil {
			return "", err
		}
		if copies := copiesOf(image, caches); len(copies) > 0 {
			logf("using the cached image %s", copies[0])
			return copies[0], nil
		}
		target, err := s.chooseStorage(caches, image.Kind, r.Storage)
		if err != nil {
			return "", err
		}
		if locked {
			return s.pull(ctx, image, target, logf)
		}
		// Lock only now, so that a guest with a cached copy does not wait for the pull of a newer version.
		unlock, err := s.lock(ctx, image, logf)
		if err != nil {
			return "", err
		}
		defer unlock()
	}
}

// lock waits until no other task on this node pulls the image. Other nodes need no lock: if two finish the same file,
// the storage keeps the first.
func (s *Service) lock(ctx context.Context, image catalog.Image, logf logFunc) (unlock func(), err error) {
	key := image.Name + " " + image.Kind
	for {
		s.mu.Lock()
		done, busy := s.pulls[key]
		if !busy {
			done = make(chan struct{})
			s.pulls[key] = done
		}
		s.mu.Unlock()
		if !busy {
			return func() {
				s.mu.Lock()
				defer s.mu.Unlock()
				delete(s.pulls, key)
				close(done)
			}, nil
		}
		logf("waiting for another task that is getting %s", image.Name)
		select {
		case <-done:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// PullImage implements api.Images.
func (s *Service) PullImage(ctx context.Context, p api.ImagePull) (string, error) {
	target, err := s.target(ctx, p)
	if err != nil {
		return "", err
	}
	image, err := s.find(ctx, p.Name, p.Kind)
	if err != nil {
		return "", err
	}
	id := strings.Replace(image.Name, ":", "-", 1) // a colon separates the fields of a UPID
	return s.Tasks.Start(ctx, "imgpull", id, func(ctx context.Context, t *task.Task) error {
		unlock, err := s.lock(ctx, image, t.Logf)
		if err != nil {
			return err
		}
		defer unlock()
		volid, err := s.pull(ctx, image, target, t.Logf)
		if err == nil {
			t.Logf("%s%s", api.ImageLogMark, volid)
		}
		return err
	})
}

func (s *Service) target(ctx context.Context, p api.ImagePull) (string, error) {
	if p.Storage != "" {
		f := storage.File{Content: catalog.Content(p.Kind), Name: "image.raw", Replace: true}
		if p.Kind == catalog.CT {
			f.Name = "image.tar"
		}
		return p.Storage, s.Files.Check(ctx, p.Storage, f)
	}
	caches, err := s.caches(ctx, p.Kind)
	if err != nil {
		return "", err
	}
	allowed := slices.DeleteFunc(slices.Clone(caches), func(c cache) bool { return !p.Allowed(c.ID) })
	if len(allowed) == 0 {
		if p.Allowed("") { // the user may use all storages, so none is suitable
			return "", s.noStorage(p.Kind)
		}
		return "", model.Errorf(model.ErrForbidden,
			"Permission check failed: this requires Datastore.AllocateTemplate on a storage with content type %s",
			catalog.Content(p.Kind))
	}
	return s.chooseStorage(allowed, p.Kind, "")
}

// pull returns the volume ID of the image's current version on a storage, and downloads it first if necessary.
func (s *Service) pull(ctx context.Context, image catalog.Image, target string, logf logFunc) (string, error) {
	sources, err := s.sources()
	if err != nil {
		return "", err
	}
	if image, err = s.client(logf).Find(ctx, sources, image.Name, image.Kind); err != nil {
		return "", err
	}
	image, open, done, err := s.prepare(ctx, image, logf)
	if err != nil {
		return "", err
	}
	defer done()
	f := storage.File{Content: catalog.Content(image.Kind), Name: image.CopyName()}
	volid := target + ":" + f.Content + "/" + f.Name
	if _, err := s.Storages.VolumePath(ctx, volid); err == nil {
		logf("%s is up to date", image.Name)
		return volid, nil
	}
	if err := s.save(ctx, target, f, open, logf); err != nil && !errors.Is(err, storage.ErrExists) {
		return "", err
	}
	return volid, nil
}

// opener passes the verified content of an image to use. size is 0 if it is not known.
type opener func(use func(r io.Reader, size int64) error) error

// prepare returns the image with its checksum. To learn that, it may have to build the image; done then removes it.
func (s *Service) prepare(
	ctx context.Context, image catalog.Image, logf logFunc,
) (resolved catalog.Image, open opener, done func(), err error) {
	source, err := s.source(image.Source)
	if err != nil {
		return image, nil, nil, err
	}
	if source.Type == catalog.TypeBuilder {
		return s.build(ctx, image, source.URL, logf)
	}
	c := s.client(logf)
	resolved, err = c.Resolve(ctx, image)
	return resolved, func(use func(io.Reader, int64) error) error {
		return c.Download(ctx, resolved, use)
	}, func() {}, err
}

func (s *Service) save(ctx context.Context, target string, f storage.File, open opener, logf logFunc) error {
	return open(func(r io.Reader, size int64) error {
		f.Size = size
		return s.Files.Receive(ctx, target, f, api.Checksum{}, r, logf)
	})
}
