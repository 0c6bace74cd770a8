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
	return c.PowerAction(ctx, node, id, "start", api.PowerRequest{})
}

// PowerAction starts a task for a power action: start, stop, shutdown, reboot, reset, suspend or resume.
func (c *Client) PowerAction(
	ctx context.Context, node string, id model.VMID, verb string, r api.PowerRequest,
) (upid string, err error) {
	v := values("forceStop", boolParam(r.Force), "overrule-shutdown", boolParam(r.Overrule), "skiplock",
		boolParam(r.SkipLock))
	if r.Timeout > 0 {
		v.Set("timeout", strconv.FormatInt(int64((r.Timeout+time.Second-1)/time.Second), 10))
	}
	return upid, c.post(ctx, c.guestPath(node, id)+"/status/"+verb, v, &upid)
}

// SendKey presses a key or a combination, such as "ctrl-alt-delete", in a guest.
func (c *Client) SendKey(ctx context.Context, node string, id model.VMID, key string) error {
	return c.put(ctx, c.guestPath(node, id)+"/sendkey", values("key", key), nil)
}

// Screenshot captures a guest's display as a PNG.
func (c *Client) Screenshot(ctx context.Context, node string, id model.VMID) ([]byte, error) {
	var out struct {
		PNG []byte `json:"png"`
	}
	return out.PNG, c.get(ctx, "/sauh"+c.guestPath(node, id)+"/screenshot", nil, &out)
}

// Monitor runs a QEMU human monitor (HMP) command and returns its output.
func (c *Client) Monitor(ctx context.Context, node string, id model.VMID, line string) (output string, err error) {
	return output, c.post(ctx, c.guestPath(node, id)+"/monitor", values("command", line), &output)
}
