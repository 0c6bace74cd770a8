package client

import (
	"context"
	"net/url"

	"sauh.dev/sauh/internal/api"
)

// Launch starts a task that creates a guest from an image. params are those of POST /sauh/launch.
func (c *Client) Launch(ctx context.Context, params url.Values) (l api.Launched, err error) {
	err = c.post(ctx, "/sauh/launch", params, &l)
	return l, err
}
