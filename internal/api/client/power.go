package client

import (
	"context"
	"strconv"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// StartGuest starts a guest.
func (c *Client) StartGuest(ctx context.Context, node string, id model.VMID) (upid string, err error) {
	return c.SwitchGuest(ctx, node, id, "start", api.PowerRequest{})
}

// SwitchGuest starts a task that does to a guest what verb says: start, stop, shutdown, reboot, reset, suspend, resume.
func (c *Client) SwitchGuest(ctx context.Context, node string, id model.VMID, verb string, r api.PowerRequest) (upid string, err error) {
	v := values("forceStop", b01(r.Force), "overrule-shutdown", b01(r.Overrule), "skiplock", b01(r.SkipLock))
	if r.Timeout > 0 {
		v.Set("timeout", strconv.FormatInt(int64((r.Timeout+time.Second-1)/time.Second), 10))
	}
	return upid, c.post(ctx, c.guestPath(node, id)+"/status/"+verb, v, &upid)
}

// SendKey presses a key of a guest, or several together: "ctrl-alt-delete".
func (c *Client) SendKey(ctx context.Context, node string, id model.VMID, key string) error {
	return c.put(ctx, c.guestPath(node, id)+"/sendkey", values("key", key), nil)
}

// Screenshot is what a guest's display shows, as a PNG.
func (c *Client) Screenshot(ctx context.Context, node string, id model.VMID) ([]byte, error) {
	var out struct {
		PNG []byte `json:"png"`
	}
	return out.PNG, c.get(ctx, "/sauh"+c.guestPath(node, id)+"/screenshot", nil, &out)
}

// Monitor gives the QEMU of a guest a line of its own command language and returns what that prints.
func (c *Client) Monitor(ctx context.Context, node string, id model.VMID, line string) (said string, err error) {
	return said, c.post(ctx, c.guestPath(node, id)+"/monitor", values("command", line), &said)
}
