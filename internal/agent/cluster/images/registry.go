package images

import (
	"context"
	"errors"
	"fmt"
	"io"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/oci"
)

// RegistryTags implements api.Images.
func (s *Service) RegistryTags(ctx context.Context, repository string) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return oci.Tags(ctx, repository, s.client(nil).Proxy)
}

// PullFromRegistry implements api.Images.
func (s *Service) PullFromRegistry(ctx context.Context, target, reference, file string) (string, error) {
	f := storage.File{Content: storage.Template, Name: file}
	if err := s.Files.Check(ctx, target, f); errors.Is(err, storage.ErrExists) {
		return "", fmt.Errorf("refusing to override existing file: %w", err) // clients match on these words
	} else if err != nil {
		return "", err
	}
	return s.Tasks.Start(ctx, "ociregistrypull", file, func(ctx context.Context, t *task.Task) error {
		t.Logf("pulling %s", reference)
		storage.Phase(ctx, model.PhaseDownload)
		return storage.RunWithStallTimeout(ctx, func(ctx context.Context) error {
			return s.save(ctx, target, f, func(use func(io.Reader, int64) error) error {
				return oci.Pull(ctx, reference, s.client(nil).Proxy, use)
			}, t.Logf)
		})
	})
}
