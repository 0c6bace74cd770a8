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

// Events calls f with each change in the cluster that this user may hear of, from now on, or with after those that came after that revision.
// It returns when ctx is done, or when the agent ends the connection, and then an [*UnreachableError]. last is the revision to go on from.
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
		return after, c.broken(ctx, err)
	}
	defer resp.Body.Close()
	if resp.StatusCode >= http.StatusBadRequest {
		b, err := io.ReadAll(resp.Body)
		if err != nil {
			return after, c.broken(ctx, err)
		}
		return after, refusal(resp, b)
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
		err = errEnded
	}
	return after, c.broken(ctx, err)
}

var errEnded = errors.New("the agent closed the connection")
