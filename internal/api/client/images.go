package client

import (
	"context"

	"sauh.dev/sauh/internal/api"
)

// Images lists the image catalog.
func (c *Client) Images(ctx context.Context) (images []api.Image, err error) {
	err = c.get(ctx, "/cluster/images", nil, &images)
	return images, err
}
