package client

import (
	"context"
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
)

// propString joins pairs in the order of their keys.
func propString(v map[string]string) string {
	parts := make([]string, 0, len(v))
	for _, key := range slices.Sorted(maps.Keys(v)) {
		parts = append(parts, key+"="+v[key])
	}
	return strings.Join(parts, ",")
}

// FenceFile returns ha/fence.cfg.
func (c *Client) FenceFile(ctx context.Context) (f api.HAFenceFile, err error) {
	return f, c.get(ctx, "/sauh/ha/fence", nil, &f)
}

// SetFenceFile replaces ha/fence.cfg. An empty digest skips the check.
func (c *Client) SetFenceFile(ctx context.Context, text, digest string) error {
	v := values("digest", digest)
	v.Set("config", text)
	return c.put(ctx, "/sauh/ha/fence", v, nil)
}

// FenceMethods lists each node's fence methods with their grades, which say whether they have passed a test.
func (c *Client) FenceMethods(ctx context.Context) (list []api.HAFenceMethod, err error) {
	return list, c.get(ctx, "/sauh/ha/fence/methods", nil, &list)
}

// SetFenceMethod changes a method, or creates it if it is missing and typ is set. A non-empty secret replaces its
// password.
func (c *Client) SetFenceMethod(ctx context.Context, typ, id string, e api.Edit, secret string) error {
	v := editParams(e)
	if secret != "" {
		v["secret"] = []string{secret}
	}
	if typ != "" {
		v["type"] = []string{typ}
	}
	return c.put(ctx, "/sauh/ha/fence/methods/"+esc(id), v, nil)
}

// RemoveFenceMethod deletes a method.
func (c *Client) RemoveFenceMethod(ctx context.Context, id string) error {
	return c.del(ctx, "/sauh/ha/fence/methods/"+esc(id), nil, nil)
}

// SetFenceSecret writes a BMC's password; "" deletes it.
func (c *Client) SetFenceSecret(ctx context.Context, name, secret string) error {
	path := "/sauh/ha/fence/secrets/" + esc(name)
	if secret == "" {
		return c.del(ctx, path, nil, nil)
	}
	return c.put(ctx, path, values("secret", secret), nil)
}

// FenceTest tests a node's fence methods. With powerOff, it really powers the node off.
func (c *Client) FenceTest(ctx context.Context, node string, powerOff bool) (list []api.HAFenceMethod, err error) {
	return list, c.post(ctx, "/sauh/ha/fence-test/"+esc(node), values("switch", boolParam(powerOff)), &list)
}
