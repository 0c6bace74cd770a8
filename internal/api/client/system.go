package client

import (
	"context"
	"strconv"

	"sauh.dev/sauh/internal/api"
)

// NodeServices lists a node's services.
func (c *Client) NodeServices(ctx context.Context, node string) (list []api.Service, err error) {
	return list, c.get(ctx, "/nodes/"+esc(node)+"/services", nil, &list)
}

// ControlService starts, stops, restarts or reloads a service, and returns the task's ID.
func (c *Client) ControlService(ctx context.Context, node, service, action string) (upid string, err error) {
	return upid, c.post(ctx, "/nodes/"+esc(node)+"/services/"+esc(service)+"/"+esc(action), nil, &upid)
}

// NodeTime returns a node's clock and time zone.
func (c *Client) NodeTime(ctx context.Context, node string) (t api.NodeTime, err error) {
	return t, c.get(ctx, "/nodes/"+esc(node)+"/time", nil, &t)
}

// SetTimeZone changes a node's time zone.
func (c *Client) SetTimeZone(ctx context.Context, node, zone string) error {
	return c.put(ctx, "/nodes/"+esc(node)+"/time", values("timezone", zone), nil)
}

// Journal returns a node's log lines, and the cursor after which the next ones follow. It ignores q.Before and q.Until.
func (c *Client) Journal(
	ctx context.Context, node string, q api.JournalQuery,
) (lines []string, next string, err error) {
	v := values("lastentries", strconv.Itoa(q.Limit), "service", q.Service, "startcursor", q.After)
	if !q.Since.IsZero() {
		v.Set("since", strconv.FormatInt(q.Since.Unix(), 10))
	}
	if err := c.get(ctx, "/nodes/"+esc(node)+"/journal", v, &lines); err != nil || len(lines) < 2 {
		return []string{}, q.After, err
	}
	return lines[1 : len(lines)-1], lines[len(lines)-1], nil
}

// NodeReport returns a description of a node for troubleshooting.
func (c *Client) NodeReport(ctx context.Context, node string) (text string, err error) {
	return text, c.get(ctx, "/nodes/"+esc(node)+"/report", nil, &text)
}
