package client

import (
	"context"
	"encoding/json"
	"net/url"
)

// Request sends an arbitrary API request and returns the response's data as JSON. method is GET, POST, PUT or DELETE,
// and path, such as "/nodes", is unescaped.
func (c *Client) Request(ctx context.Context, method, path string, params url.Values) (json.RawMessage, error) {
	var data json.RawMessage
	return data, c.do(ctx, method, (&url.URL{Path: path}).EscapedPath(), params, &data)
}
