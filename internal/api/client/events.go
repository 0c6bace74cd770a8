package client

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/api"
)

// Events calls f for each change in the cluster that the user may see, starting now or, if after is positive, after
// that etcd revision. It returns when ctx is done, or with an [*UnreachableError] when the server closes the
// connection. last is the revision to resume from.
func (c *Client) Events(ctx context.Context, after int64, f func(api.Event)) (last int64, err error) {
	params := values()
	if after > 0 {
		params.Set("after", strconv.FormatInt(after, 10))
	}
	req, err := c.request(ctx, http.MethodGet, "/sauh/events", params)
	if err != nil {
		return after, err
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return after, c.connError(ctx, err)
	}
	defer resp.Body.Close()
	if resp.StatusCode >= http.StatusBadRequest {
		b, err := io.ReadAll(resp.Body)
		if err != nil {
			return after, c.connError(ctx, err)
		}
		return after, responseError(resp, b)
	}
	lines := bufio.NewScanner(resp.Body)
	for lines.Scan() {
		name, value, _ := strings.Cut(lines.Text(), ": ")
		switch name {
		case "id":
			if after, err = strconv.ParseInt(value, 10, 64); err != nil {
				return after, fmt.Errorf("read events: %w", err)
			}
		case "data":
			var e api.Event
			if err := json.Unmarshal([]byte(value), &e); err != nil {
				return after, fmt.Errorf("read events: %w", err)
			}
			f(e)
		}
	}
	err = lines.Err()
	if err == nil {
		err = errStreamClosed
	}
	return after, c.connError(ctx, err)
}

var errStreamClosed = errors.New("the agent closed the connection")
