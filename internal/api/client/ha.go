package client

import (
	"context"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
)

// HAResources lists the configured HA resources.
func (c *Client) HAResources(ctx context.Context) ([]api.HAResource, error) {
	var rows []map[string]any
	if err := c.get(ctx, "/cluster/ha/resources", nil, &rows); err != nil {
		return nil, err
	}
	out := make([]api.HAResource, 0, len(rows))
	for _, row := range rows {
		v := stringValues(row)
		r := api.HAResource{SID: v["sid"], State: v["state"], Comment: v["comment"], Digest: v["digest"]}
		r.MaxRestart, r.MaxRelocate = orDefault(v["max_restart"]), orDefault(v["max_relocate"])
		r.Failback, r.Rebalance = v["failback"] != "0", v["auto-rebalance"] != "0"
		r.Values = withoutKeys(v, "sid", "state", "comment", "digest", "type")
		out = append(out, r)
	}
	return out, nil
}

// orDefault parses a restart or relocation limit, which defaults to 1.
func orDefault(text string) int {
	n, err := strconv.Atoi(text)
	if err != nil {
		return 1
	}
	return n
}

// stringValues converts a row's values to their form in the configuration file.
func stringValues(row map[string]any) map[string]string {
	out := map[string]string{}
	for k, v := range row {
		switch v := v.(type) {
		case string:
			out[k] = v
		case float64:
			out[k] = strconv.FormatFloat(v, 'f', -1, 64)
		}
	}
	return out
}

// withoutKeys deletes the named keys from v and returns it, or nil if it is then empty.
func withoutKeys(v map[string]string, not ...string) map[string]string {
	for _, k := range not {
		delete(v, k)
	}
	if len(v) == 0 {
		return nil
	}
	return v
}

// HAAdd adds an HA resource from r's SID, State, Comment and Values.
func (c *Client) HAAdd(ctx context.Context, r api.HAResource) error {
	_, err := c.HAAddTask(ctx, r)
	return err
}

// HAAddTask is HAAdd, and returns the task that waits for the first replica of the guest's local disks, or "".
func (c *Client) HAAddTask(ctx context.Context, r api.HAResource) (upid string, err error) {
	v := values("sid", r.SID, "state", r.State, "comment", r.Comment)
	for key, value := range r.Values {
		v.Set(key, value)
	}
	return upid, c.post(ctx, "/cluster/ha/resources", v, &upid)
}

// editParams encodes an edit as request parameters.
func editParams(e api.Edit) map[string][]string {
	v := values("delete", strings.Join(e.Delete, ","), "digest", e.Digest)
	for key, value := range e.Set {
		v.Set(key, value)
	}
	return v
}

// HASet changes an HA resource's settings.
func (c *Client) HASet(ctx context.Context, sid string, e api.Edit) error {
	return c.put(ctx, "/cluster/ha/resources/"+esc(sid), editParams(e), nil)
}

// HARemove removes a guest from HA without stopping it. It is also removed from the rules unless keepRules is set.
func (c *Client) HARemove(ctx context.Context, sid string, keepRules bool) error {
	v := values()
	if keepRules {
		v.Set("purge", "0")
	}
	return c.del(ctx, "/cluster/ha/resources/"+esc(sid), v, nil)
}

// HAStatus returns the HA status of the cluster.
func (c *Client) HAStatus(ctx context.Context) (st api.HAStatus, err error) {
	return st, c.get(ctx, "/sauh/ha/status", nil, &st)
}

// AcknowledgeAlarms clears a node's alarms for a guest.
func (c *Client) AcknowledgeAlarms(ctx context.Context, node, sid string) error {
	return c.del(ctx, "/sauh/nodes/"+esc(node)+"/ha/alarms/"+esc(sid), nil, nil)
}

// HAExplain explains a guest's placement and state.
func (c *Client) HAExplain(ctx context.Context, sid string) (e api.HAExplanation, err error) {
	return e, c.get(ctx, "/sauh/ha/explain/"+esc(sid), nil, &e)
}

// HACheck reports for each HA resource whether it would be recovered. With fresh, all nodes first check again which
// guests they could start.
func (c *Client) HACheck(ctx context.Context, fresh bool) (check api.HACheck, err error) {
	if fresh {
		return check, c.post(ctx, "/sauh/ha/check", nil, &check)
	}
	return check, c.get(ctx, "/sauh/ha/check", nil, &check)
}

// HAWhatIf simulates the failure of nodes.
func (c *Client) HAWhatIf(ctx context.Context, nodes []string) (p api.HAPlan, err error) {
	return p, c.get(ctx, "/sauh/ha/what-if", values("nodes", strings.Join(nodes, ",")), &p)
}

// HAMove requests that a guest move to node; kind is migrate or relocate. If the result has Blocking, nothing was
// queued.
func (c *Client) HAMove(ctx context.Context, sid, kind, node string) (m api.HAMove, err error) {
	var result struct {
		SID      string           `json:"sid"`
		Node     string           `json:"requested-node"`
		With     []string         `json:"comigrated-resources"`
		Waits    string           `json:"waits"`
		Blocking []api.HABlocking `json:"blocking-resources"`
	}
	err = c.post(ctx, "/cluster/ha/resources/"+esc(sid)+"/"+kind, values("node", node), &result)
	return api.HAMove{
		SID: result.SID, Node: result.Node, With: result.With, WaitReason: result.Waits, Blocking: result.Blocking,
	}, err
}

// wholeSeconds formats a duration in seconds; 0 is "0".
func wholeSeconds(d time.Duration) string { return strconv.FormatInt(int64(d/time.Second), 10) }

// HAStop requests that a guest shut down. After timeout, it is powered off.
func (c *Client) HAStop(ctx context.Context, sid string, timeout time.Duration) error {
	return c.post(ctx, "/sauh/ha/resources/"+esc(sid)+"/stop", values("timeout", wholeSeconds(timeout)), nil)
}

// HAMaintenance turns a node's maintenance mode on or off.
func (c *Client) HAMaintenance(ctx context.Context, node string, on bool) error {
	path := "/sauh/ha/nodes/" + esc(node) + "/maintenance"
	if on {
		return c.put(ctx, path, nil, nil)
	}
	return c.del(ctx, path, nil, nil)
}

// HADisarm suspends HA for the cluster or for one node.
func (c *Client) HADisarm(ctx context.Context, d api.HADisarm) error {
	v := values("resource-mode", d.Mode)
	if d.For > 0 {
		v.Set("for", wholeSeconds(d.For))
	}
	if d.Node != "" {
		return c.put(ctx, "/sauh/ha/nodes/"+esc(d.Node)+"/disarm", v, nil)
	}
	return c.post(ctx, "/cluster/ha/status/disarm-ha", v, nil)
}

// HAArm reverses HADisarm; an empty node means the cluster.
func (c *Client) HAArm(ctx context.Context, node string) error {
	if node != "" {
		return c.del(ctx, "/sauh/ha/nodes/"+esc(node)+"/disarm", nil, nil)
	}
	return c.post(ctx, "/cluster/ha/status/arm-ha", nil, nil)
}

// NodeLabel sets a node's rack and site; nil leaves a value unchanged.
func (c *Client) NodeLabel(ctx context.Context, node string, rack, site *string) error {
	v := values()
	if rack != nil {
		v.Set("rack", *rack)
	}
	if site != nil {
		v.Set("site", *site)
	}
	return c.put(ctx, "/sauh/ha/nodes/"+esc(node)+"/labels", v, nil)
}

// NodeCommand gracefully reboots or shuts down a node; command is reboot or shutdown.
func (c *Client) NodeCommand(ctx context.Context, node, command string) error {
	return c.post(ctx, "/nodes/"+esc(node)+"/status", values("command", command), nil)
}

// Drain prepares the node that receives the request for a shutdown or reboot, and returns when the caller may power the
// machine off.
func (c *Client) Drain(ctx context.Context, reboot bool) error {
	return c.post(ctx, "/sauh/drain", values("reboot", boolParam(reboot)), nil)
}
