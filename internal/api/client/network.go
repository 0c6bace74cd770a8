package client

import (
	"context"
	"net/url"
	"strconv"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/nettrial"
)

// Interface is a network interface of a node, with the field names of the API.
type Interface map[string]any

func networkPath(node string) string { return "/nodes/" + esc(node) + "/network" }

// Interfaces lists a node's network interfaces, including staged changes.
func (c *Client) Interfaces(ctx context.Context, node string) (list []Interface, err error) {
	err = c.get(ctx, networkPath(node), nil, &list)
	return list, err
}

// Interface returns one network interface.
func (c *Client) Interface(ctx context.Context, node, name string) (i Interface, err error) {
	err = c.get(ctx, networkPath(node)+"/"+esc(name), nil, &i)
	return i, err
}

// NetworkStatus returns the staged changes of a node, and whether its network can be changed.
func (c *Client) NetworkStatus(ctx context.Context, node string) (st api.NetworkStatus, err error) {
	err = c.get(ctx, "/sauh"+networkPath(node), nil, &st)
	return st, err
}

// CreateInterface stages a new interface. params include iface and type.
func (c *Client) CreateInterface(ctx context.Context, node string, params url.Values) error {
	return c.post(ctx, networkPath(node), params, nil)
}

// UpdateInterface stages changes to an interface. params include its type.
func (c *Client) UpdateInterface(ctx context.Context, node, name string, params url.Values) error {
	return c.put(ctx, networkPath(node)+"/"+esc(name), params, nil)
}

// RemoveInterface stages the removal of an interface.
func (c *Client) RemoveInterface(ctx context.Context, node, name string) error {
	return c.del(ctx, networkPath(node)+"/"+esc(name), nil, nil)
}

// RevertNetwork discards the staged changes.
func (c *Client) RevertNetwork(ctx context.Context, node string) error {
	return c.del(ctx, networkPath(node), nil, nil)
}

// ApplyNetwork starts the task that applies the staged changes. A wait of 0 is the default.
func (c *Client) ApplyNetwork(ctx context.Context, node string, wait time.Duration) (upid string, err error) {
	params := url.Values{}
	if wait != 0 {
		params.Set("wait", strconv.Itoa(int(wait/time.Second)))
	}
	err = c.put(ctx, "/sauh"+networkPath(node), params, &upid)
	return upid, err
}

// WaitNetworkTask is [Client.WaitTask] for a task during which its node can be unreachable.
func (c *Client) WaitNetworkTask(ctx context.Context, upid string, onLog func(line string)) error {
	w := waiter{c: c, upid: upid, onLog: onLog}
	return w.wait(ctx, 2*nettrial.MaxWait)
}
