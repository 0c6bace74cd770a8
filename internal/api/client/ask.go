package client

import (
	"context"
	"encoding/json"
	"net/url"
)

// Ask sends any request of the API: method is GET, POST, PUT or DELETE, and path, such as "/nodes", is not escaped. It returns the data of the answer as JSON.
func (c *Client) Ask(ctx context.Context, method, path string, params url.Values) (json.RawMessage, error) {
	var data json.RawMessage
	return data, c.do(ctx, method, (&url.URL{Path: path}).EscapedPath(), params, &data)
}
