package quickstart

import (
	"context"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/catalog"
	"sauh.dev/sauh/internal/lab/imageserver"
)

// The values of Options.Images.
const (
	// ImagesFromPublisher downloads images on the host, and builds Debian if its publisher is unreachable.
	ImagesFromPublisher = "publisher"
	// ImagesBuilt offers only Debian, built on the host from its package mirror.
	ImagesBuilt = "build"
)

const imageSource = "lab"

// addImageSource starts the host's image server, which gets no image until a node asks for one.
func (s *setup) addImageSource(ctx context.Context) error {
	var flags []string
	if s.state.Images == ImagesBuilt {
		flags = append(flags, "--build-only")
	}
	if err := s.startService(ctx, imageserver.Service, flags...); err != nil {
		return err
	}
	return s.ensure(ctx, "add the image source", firstNode(), func(ctx context.Context, c *client.Client) error {
		sources, err := c.ImageSources(ctx)
		if err != nil || slices.ContainsFunc(sources, func(s api.ImageSource) bool { return s.Name == imageSource }) {
			return err
		}
		return c.AddImageSource(ctx, imageSource, catalog.TypeIndex, map[string]string{
			"url": imageserver.IndexURL, "comment": "The lab's host, which gets each image on first use",
		})
	})
}
