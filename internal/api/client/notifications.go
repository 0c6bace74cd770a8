package client

import (
	"context"
	"fmt"
	"net/url"

	"sauh.dev/sauh/internal/api"
)

// NotificationEntry is a notification target or a matcher, as the API returns it.
type NotificationEntry map[string]any

// Values returns a setting as a list of texts, which is empty if it is not set.
func (e NotificationEntry) Values(key string) (out []string) {
	list, isList := e[key].([]any)
	if !isList && e[key] != nil {
		list = []any{e[key]}
	}
	for _, v := range list {
		out = append(out, fmt.Sprint(v))
	}
	return out
}

// NotificationStatus returns the state of the deliveries.
func (c *Client) NotificationStatus(ctx context.Context) (s api.NotificationStatus, err error) {
	return s, c.get(ctx, "/sauh/notifications", nil, &s)
}

// NotificationTargets returns the name, type and comment of all targets.
func (c *Client) NotificationTargets(ctx context.Context) (list []NotificationEntry, err error) {
	return list, c.get(ctx, "/cluster/notifications/targets", nil, &list)
}

// NotificationEntries returns the matchers, or the targets of one type.
func (c *Client) NotificationEntries(ctx context.Context, typ string) (list []NotificationEntry, err error) {
	return list, c.get(ctx, api.NotificationPath(typ), nil, &list)
}

// NotificationEntry returns a target or a matcher, with the configuration's digest.
func (c *Client) NotificationEntry(ctx context.Context, typ, name string) (e NotificationEntry, err error) {
	return e, c.get(ctx, api.NotificationPath(typ)+"/"+esc(name), nil, &e)
}

// AddNotificationEntry creates a target or a matcher. The settings include its name.
func (c *Client) AddNotificationEntry(ctx context.Context, typ string, settings url.Values) error {
	return c.post(ctx, api.NotificationPath(typ), settings, nil)
}

// SetNotificationEntry changes a target or a matcher.
func (c *Client) SetNotificationEntry(ctx context.Context, typ, name string, settings url.Values) error {
	return c.put(ctx, api.NotificationPath(typ)+"/"+esc(name), settings, nil)
}

// RemoveNotificationEntry deletes a target or a matcher.
func (c *Client) RemoveNotificationEntry(ctx context.Context, typ, name string) error {
	return c.del(ctx, api.NotificationPath(typ)+"/"+esc(name), nil, nil)
}

// TestNotificationTarget sends a test notification and waits for the result.
func (c *Client) TestNotificationTarget(ctx context.Context, name string) error {
	return c.post(ctx, "/cluster/notifications/targets/"+esc(name)+"/test", nil, nil)
}
