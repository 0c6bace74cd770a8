package client

import (
	"context"
	"strings"

	"sauh.dev/sauh/internal/api"
)

// Rules returns the rules in ha/rules.cfg.
func (c *Client) Rules(ctx context.Context) (api.Sections, error) {
	var rows []map[string]any
	out := api.Sections{List: []api.Section{}}
	if err := c.get(ctx, "/cluster/ha/rules", nil, &rows); err != nil {
		return out, err
	}
	for _, row := range rows {
		v := stringValues(row)
		r := api.Section{Type: v["type"], ID: v["rule"]}
		out.Digest = v["digest"]
		r.Values = withoutKeys(v, "type", "rule", "digest", "order")
		out.List = append(out.List, r)
	}
	return out, nil
}

// AddRule creates a rule.
func (c *Client) AddRule(ctx context.Context, r api.Section) error {
	v := values("rule", r.ID, "type", r.Type)
	for key, value := range r.Values {
		v.Set(key, value)
	}
	return c.post(ctx, "/cluster/ha/rules", v, nil)
}

// SetRule changes a rule.
func (c *Client) SetRule(ctx context.Context, id string, e api.Edit) error {
	return c.put(ctx, "/cluster/ha/rules/"+esc(id), editParams(e), nil)
}

// RemoveRule deletes a rule.
func (c *Client) RemoveRule(ctx context.Context, id string) error {
	return c.del(ctx, "/cluster/ha/rules/"+esc(id), nil, nil)
}

// Options returns the lines of datacenter.cfg. Property strings are reassembled with their keys sorted.
func (c *Client) Options(ctx context.Context) (values map[string]string, err error) {
	var row map[string]any
	if err := c.get(ctx, "/cluster/options", nil, &row); err != nil {
		return nil, err
	}
	delete(row, "digest")
	delete(row, "allowed-tags") // derived from the options
	out := stringValues(joinLists(row))
	for key, v := range row {
		if parts, ok := v.(map[string]any); ok {
			out[key] = propString(stringValues(joinLists(parts)))
		}
	}
	return out, nil
}

// joinLists replaces each list of tags in o by its form in datacenter.cfg.
func joinLists(o map[string]any) map[string]any {
	for key, v := range o {
		if list, ok := v.([]any); ok {
			tags := make([]string, len(list))
			for i, tag := range list {
				tags[i], _ = tag.(string)
			}
			o[key] = strings.Join(tags, ";")
		}
	}
	return o
}

// SetOptions edits datacenter.cfg.
func (c *Client) SetOptions(ctx context.Context, e api.Edit) error {
	return c.put(ctx, "/cluster/options", editParams(e), nil)
}
