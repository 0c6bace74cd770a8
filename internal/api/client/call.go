package client

import (
	"context"
	"encoding/json"
	"net/url"
)

// Call carries out any method of the API: "GET", "/nodes/n1/qemu". What stands in path is escaped already. It returns the data of the answer as it came.
func (c *Client) Call(ctx context.Context, method, path string, params url.Values) (data json.RawMessage, err error) {
	return data, c.do(ctx, method, path, params, &data)
}
