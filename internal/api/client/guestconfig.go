package client

import (
	"context"
	"encoding/json"
	"fmt"
	"net/url"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
)

// GuestConfig returns a guest's configuration and digest. It includes pending changes unless current is set.
func (c *Client) GuestConfig(ctx context.Context, node string, id model.VMID, current bool) (api.GuestConfig, error) {
	return c.config(ctx, c.guestPath(node, id)+"/config", values("current", boolParam(current)), node, id)
}

// StoredConfig is GuestConfig from the responding node's cache of the cluster's etcd. It needs no other node and may be
// stale.
func (c *Client) StoredConfig(ctx context.Context, node string, id model.VMID) (api.GuestConfig, error) {
	return c.config(ctx, "/sauh/guests/"+id.String()+"/config", nil, node, id)
}

func (c *Client) config(
	ctx context.Context, path string, params url.Values, node string, id model.VMID,
) (api.GuestConfig, error) {
	var raw map[string]json.RawMessage
	if err := c.get(ctx, path, params, &raw); err != nil {
		return api.GuestConfig{}, err
	}
	cfg := api.GuestConfig{Values: map[string]string{}, Node: node, Kind: c.kind}
	for k, v := range raw {
		if k == "lxc" {
			var pairs [][2]string
			if err := json.Unmarshal(v, &pairs); err != nil {
				return cfg, fmt.Errorf("decode the raw keys of guest %d: %w", id, err)
			}
			for _, p := range pairs {
				cfg.Raw = append(cfg.Raw, pveconf.Prop{Key: p[0], Value: p[1]})
			}
			continue
		}
		s, err := valueText(v)
		if err != nil {
			return cfg, fmt.Errorf("decode %s of guest %d: %w", k, id, err)
		}
		if k == "digest" {
			cfg.Digest = s
			continue
		}
		cfg.Values[k] = s
	}
	return cfg, nil
}

// valueText converts a JSON string or number to its form in a configuration file.
func valueText(v json.RawMessage) (s string, err error) {
	if !strings.HasPrefix(string(v), `"`) {
		return string(v), nil
	}
	return s, json.Unmarshal(v, &s)
}

// PendingConfig lists a guest's keys by name, with their pending changes.
func (c *Client) PendingConfig(ctx context.Context, node string, id model.VMID) ([]pending.Row, error) {
	var raw []struct {
		Key     string          `json:"key"`
		Value   json.RawMessage `json:"value"`
		Pending json.RawMessage `json:"pending"`
		Delete  int             `json:"delete"`
		Why     string          `json:"why"`
	}
	if err := c.get(ctx, c.guestPath(node, id)+"/pending", nil, &raw); err != nil {
		return nil, err
	}
	var rows []pending.Row
	for _, r := range raw {
		if r.Key == "digest" {
			continue
		}
		row := pending.Row{Key: r.Key, Delete: r.Delete > 0, Force: r.Delete > 1, Why: r.Why}
		var err error
		if row.Value, err = valueText(r.Value); err == nil {
			row.Pending, err = valueText(r.Pending)
		}
		if err != nil {
			return nil, fmt.Errorf("decode %s of guest %d: %w", r.Key, id, err)
		}
		rows = append(rows, row)
	}
	return rows, nil
}

// EditGuest changes a guest's configuration, and hot-plugs what it can if the guest is running.
func (c *Client) EditGuest(ctx context.Context, node string, id model.VMID, e api.GuestEdit) error {
	return c.put(ctx, c.guestPath(node, id)+"/config", editValues(e), nil)
}

// BeginEdit is EditGuest as a task, for VMs only.
func (c *Client) BeginEdit(ctx context.Context, node string, id model.VMID, e api.GuestEdit) (upid string, err error) {
	return upid, c.post(ctx, c.guestPath(node, id)+"/config", editValues(e), &upid)
}

func editValues(e api.GuestEdit) url.Values {
	v := values("delete", strings.Join(e.Delete, ","), "revert", strings.Join(e.Revert, ","), "digest", e.Digest,
		"force", boolParam(e.Force), "skiplock", boolParam(e.SkipLock))
	for k, val := range e.Set {
		v.Set(k, val)
	}
	return v
}

// SetGuestConfig is a shorthand for EditGuest that sets and deletes keys. An empty digest skips the check.
func (c *Client) SetGuestConfig(
	ctx context.Context, node string, id model.VMID, set map[string]string, del []string, digest string,
) error {
	return c.EditGuest(ctx, node, id, api.GuestEdit{Set: set, Delete: del, Digest: digest})
}
