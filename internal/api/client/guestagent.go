package client

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"net/url"
	"strconv"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

func (c *Client) agentPath(node string, id model.VMID) string {
	return c.guestPath(node, id) + "/agent"
}

// AgentCommand runs a guest agent command without arguments, such as "get-osinfo", and returns its result.
func (c *Client) AgentCommand(
	ctx context.Context, node string, id model.VMID, command string,
) (json.RawMessage, error) {
	var out struct {
		Result json.RawMessage `json:"result"`
	}
	if err := c.post(ctx, c.agentPath(node, id), values("command", command), &out); err != nil {
		return nil, err
	}
	var refusal struct {
		Error struct {
			Desc string `json:"desc"`
		} `json:"error"`
	}
	if json.Unmarshal(out.Result, &refusal) == nil && refusal.Error.Desc != "" {
		return nil, model.Errorf(model.ErrInvalid, "the QEMU guest agent of guest %d returned an error: %s",
			id, refusal.Error.Desc)
	}
	return out.Result, nil
}

// AgentExec starts a program in a guest and returns its PID.
func (c *Client) AgentExec(ctx context.Context, node string, id model.VMID, argv []string, input []byte) (int, error) {
	v := url.Values{"command": argv}
	if input != nil {
		v.Set("input-data", string(input))
	}
	var out struct {
		PID int `json:"pid"`
	}
	return out.PID, c.post(ctx, c.agentPath(node, id)+"/exec", v, &out)
}

// AgentExecStatus returns the status of a program started by AgentExec.
func (c *Client) AgentExecStatus(
	ctx context.Context, node string, id model.VMID, pid int,
) (st api.ExecStatus, err error) {
	return st, c.get(ctx, "/sauh"+c.agentPath(node, id)+"/exec-status", values("pid", strconv.Itoa(pid)), &st)
}

// AgentReadFile returns a part of a file inside a guest, at most 16 MiB, and whether there is more.
func (c *Client) AgentReadFile(
	ctx context.Context, node string, id model.VMID, path string, offset int64,
) (data []byte, more bool, err error) {
	var out struct {
		Content   []byte `json:"content"`
		Truncated int    `json:"truncated"`
	}
	err = c.get(ctx, c.agentPath(node, id)+"/file-read",
		values("file", path, "decode", "0", "offset", strconv.FormatInt(offset, 10)), &out)
	return out.Content, out.Truncated == 1, err
}

// AgentWriteFile creates or replaces a file in a guest or, with add, appends to it. One call can carry 120 KiB of
// arbitrary data.
func (c *Client) AgentWriteFile(
	ctx context.Context, node string, id model.VMID, path string, data []byte, add bool,
) error {
	v := values("file", path, "append", boolParam(add))
	v.Set("content", base64.StdEncoding.EncodeToString(data))
	return c.post(ctx, "/sauh"+c.agentPath(node, id)+"/file-write", v, nil)
}

// AgentSetPassword sets a user's password inside a guest.
func (c *Client) AgentSetPassword(ctx context.Context, node string, id model.VMID, user, password string) error {
	return c.post(ctx, c.agentPath(node, id)+"/set-user-password", values("username", user, "password", password), nil)
}
