package client

import (
	"context"
	"encoding/json"
	"strconv"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/ceph"
)

// CephStatus returns Ceph's status as JSON, as seen by the local node.
func (c *Client) CephStatus(ctx context.Context) (status json.RawMessage, err error) {
	return status, c.get(ctx, "/cluster/ceph/status", nil, &status)
}

func cephPath(node, what string) string { return "/nodes/" + esc(node) + "/ceph/" + what }

// InitCeph initializes a Ceph cluster on a node.
func (c *Client) InitCeph(ctx context.Context, node string, r api.CephInit) error {
	return c.post(ctx, cephPath(node, "init"), values(
		"network", r.Network, "cluster-network", r.ClusterNetwork, "size", strconv.Itoa(r.Size), "min_size",
		strconv.Itoa(r.MinSize), "small", boolParam(r.Small),
	), nil)
}

// CreateCephDaemon creates a node's monitor ("mon") or manager ("mgr").
func (c *Client) CreateCephDaemon(ctx context.Context, node, kind string) (upid string, err error) {
	return upid, c.post(ctx, cephPath(node, kind+"/"+esc(node)), nil, &upid)
}

// DestroyCephDaemon removes a node's monitor or manager.
func (c *Client) DestroyCephDaemon(ctx context.Context, node, kind string) (upid string, err error) {
	return upid, c.del(ctx, cephPath(node, kind+"/"+esc(node)), nil, &upid)
}

// CheckCephOSD runs the checks of CreateCephOSD without creating anything.
func (c *Client) CheckCephOSD(ctx context.Context, node, path string, size int64) error {
	return c.get(ctx, "/sauh"+cephPath(node, "place"), values("dev", path, "size", strconv.FormatInt(size, 10)), nil)
}

// CreateCephOSD creates an OSD on a node's device, or in a new file of size bytes.
func (c *Client) CreateCephOSD(ctx context.Context, node, path string, size int64) (upid string, err error) {
	return upid, c.post(ctx, cephPath(node, "osd"), values("dev", path, "size", strconv.FormatInt(size, 10)), &upid)
}

// DestroyCephOSD removes an OSD of a node; see api.Ceph.
func (c *Client) DestroyCephOSD(ctx context.Context, node string, id int, wipe, force bool) (upid string, err error) {
	return upid, c.del(ctx, cephPath(node, "osd/"+strconv.Itoa(id)),
		values("cleanup", boolParam(wipe), "force", boolParam(force)),
		&upid)
}

// CreateCephPool creates a pool.
func (c *Client) CreateCephPool(ctx context.Context, node string, p api.CephPool) (upid string, err error) {
	return upid, c.post(ctx, cephPath(node, "pool"), values(
		"name", p.Name, "size", strconv.Itoa(p.Size), "min_size", strconv.Itoa(p.MinSize), "pg_num",
		strconv.Itoa(p.PGs), "add_storages", boolParam(p.Storage),
	), &upid)
}

// PurgeCeph removes Ceph's daemons and data from a node; see api.CephNode.
func (c *Client) PurgeCeph(ctx context.Context, node string) (upid string, err error) {
	return upid, c.del(ctx, "/sauh"+cephPath(node, ""), nil, &upid)
}

// QueryCeph returns Ceph's "health", CRUSH "tree" or "pools" as JSON.
func (c *Client) QueryCeph(ctx context.Context, topic string) (result json.RawMessage, err error) {
	return result, c.get(ctx, "/sauh/ceph/"+topic, nil, &result)
}

// CephHosts returns the nodes that have a monitor ("mon"), a manager ("mgr") or an OSD ("osd").
func (c *Client) CephHosts(ctx context.Context, kind string) (nodes []string, err error) {
	if kind == "osd" {
		result, err := c.QueryCeph(ctx, "tree")
		if err != nil {
			return nil, err
		}
		tree, err := ceph.ParseTree(result)
		return tree.Hosts(), err
	}
	var rows []struct{ Host string }
	err = c.get(ctx, cephPath(LocalNode, kind), nil, &rows)
	for _, r := range rows {
		nodes = append(nodes, r.Host)
	}
	return nodes, err
}

// CephDistribution reports which OSDs hold a volume's objects.
func (c *Client) CephDistribution(ctx context.Context, volid string) (shares []ceph.Share, err error) {
	return shares, c.get(ctx, "/sauh/ceph/where", values("volume", volid), &shares)
}

// CephConf returns the cluster's ceph.conf.
func (c *Client) CephConf(ctx context.Context) (text string, err error) {
	return text, c.get(ctx, cephPath(LocalNode, "cfg/raw"), nil, &text)
}

// SetCephConf replaces ceph.conf.
func (c *Client) SetCephConf(ctx context.Context, text string) error {
	return c.put(ctx, "/sauh/ceph/conf", values("text", text), nil)
}

// SetCephRack assigns a node to a rack, or to none for "".
func (c *Client) SetCephRack(ctx context.Context, node, rack string) error {
	return c.put(ctx, "/sauh/ceph/rack", values("node", node, "rack", rack), nil)
}

// ForgetCephNode removes the daemons of a permanently lost node from Ceph.
func (c *Client) ForgetCephNode(ctx context.Context, node string, force bool) (upid string, err error) {
	return upid, c.post(ctx, "/sauh/ceph/forget", values("node", node, "force", boolParam(force)), &upid)
}

// SetCephOSD marks an OSD in or out.
func (c *Client) SetCephOSD(ctx context.Context, id int, in bool) error {
	word := "out"
	if in {
		word = "in"
	}
	return c.post(ctx, cephPath(LocalNode, "osd/"+strconv.Itoa(id)+"/"+word), nil, nil)
}

// DestroyCephPool removes a pool; see api.Ceph.
func (c *Client) DestroyCephPool(
	ctx context.Context, node, name string, storages, force bool,
) (upid string, err error) {
	return upid, c.del(ctx, cephPath(node, "pool/"+esc(name)),
		values("remove_storages", boolParam(storages), "force", boolParam(force)), &upid)
}

// RestartCeph restarts the daemons of a node that service selects; see [api.CephDaemons].
func (c *Client) RestartCeph(ctx context.Context, node, service string) (upid string, err error) {
	return upid, c.post(ctx, cephPath(node, "restart"), values("service", service), &upid)
}

// StartCeph starts the daemons of a node that service selects.
func (c *Client) StartCeph(ctx context.Context, node, service string) (upid string, err error) {
	return upid, c.post(ctx, cephPath(node, "start"), values("service", service), &upid)
}

// StopCeph stops the daemons of a node that service selects.
func (c *Client) StopCeph(ctx context.Context, node, service string, force bool) (upid string, err error) {
	return upid, c.post(ctx, cephPath(node, "stop"), values("service", service, "force", boolParam(force)), &upid)
}

// CephFlag is a cluster-wide OSD flag.
type CephFlag struct {
	Name        string `json:"name"`
	Description string `json:"description"`
	Value       int    `json:"value"` // 1 if it is set
}

// CephFlags lists the OSD flags.
func (c *Client) CephFlags(ctx context.Context) (flags []CephFlag, err error) {
	return flags, c.get(ctx, "/cluster/ceph/flags", nil, &flags)
}

// SetCephFlag sets or clears an OSD flag.
func (c *Client) SetCephFlag(ctx context.Context, flag string, set bool) error {
	value := "0"
	if set {
		value = "1"
	}
	return c.put(ctx, "/cluster/ceph/flags/"+esc(flag), values("value", value), nil)
}

// ScrubCephOSD requests a scrub of an OSD.
func (c *Client) ScrubCephOSD(ctx context.Context, id int, deep bool) error {
	return c.post(ctx, cephPath(LocalNode, "osd/"+strconv.Itoa(id)+"/scrub"), values("deep", boolParam(deep)), nil)
}

// CephLog returns the last lines of the cluster log that have at least the given level, one of [ceph.LogLevels].
func (c *Client) CephLog(ctx context.Context, node, level string, limit int) (lines []api.LogLine, err error) {
	params := values("tail", "1", "level", level, "limit", strconv.Itoa(limit))
	return lines, c.get(ctx, cephPath(node, "log"), params, &lines)
}
