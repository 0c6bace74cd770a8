package client

import (
	"context"
	"encoding/json"
	"net/url"
)

// Call is [Client.Request] for a path that is already escaped, such as "/nodes/n1/qemu".
func (c *Client) Call(ctx context.Context, method, path string, params url.Values) (data json.RawMessage, err error) {
	return data, c.do(ctx, method, path, params, &data)
}
