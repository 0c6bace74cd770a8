package client

import (
	"context"
	"strconv"
	"time"

	"sauh.dev/sauh/internal/api"
)

// LocalNode is the node name that refers to the agent (the per-node daemon) that receives the request.
const LocalNode = "localhost"

// Version is the agent's version information.
type Version struct {
	Release string `json:"release"` // Proxmox VE release whose API it implements
	Version string `json:"version"`
	Commit  string `json:"repoid"`
	Sauh    string `json:"sauh"`
	Go      string `json:"go"`
}

// Version asks the agent for its version.
func (c *Client) Version(ctx context.Context) (v Version, err error) {
	return v, c.get(ctx, "/version", nil, &v)
}

// ClusterStatus returns the members, their online state, and the quorum.
func (c *Client) ClusterStatus(ctx context.Context) (st api.ClusterStatus, err error) {
	return st, c.get(ctx, "/sauh/cluster/status", nil, &st)
}

// CreateCluster creates a cluster on the agent's node, and returns when it is running.
func (c *Client) CreateCluster(ctx context.Context, r api.CreateClusterRequest) error {
	v := values("clustername", r.Name, "nodename", r.NodeName, "link0", r.Mgmt, "link1", r.Cluster, "ha-profile",
		r.HAProfile)
	return c.post(ctx, "/cluster/config", v, nil)
}

// ClusterKey creates a one-time join key that expires after valid.
func (c *Client) ClusterKey(ctx context.Context, valid time.Duration) (k api.JoinKey, err error) {
	sec := strconv.FormatInt(int64(valid/time.Second), 10)
	return k, c.post(ctx, "/sauh/cluster/key", values("valid", sec), &k)
}

// Join adds the agent's node to the cluster that issued key. An empty nodeName is the configured name.
func (c *Client) Join(ctx context.Context, key, nodeName string) error {
	return c.post(ctx, "/sauh/cluster/join", values("key", key, "nodename", nodeName), nil)
}

// JoinAsWitness is Join for a node that only votes.
func (c *Client) JoinAsWitness(ctx context.Context, key, nodeName string) error {
	return c.post(ctx, "/sauh/cluster/join", values("key", key, "nodename", nodeName, "witness", "1"), nil)
}

// Leave removes the agent's node from the cluster. The node continues to leave if ctx is cancelled.
func (c *Client) Leave(ctx context.Context) error {
	return c.post(ctx, "/sauh/cluster/leave", nil, nil)
}

// DestroyCluster destroys the named cluster, whose last member is the agent's node.
func (c *Client) DestroyCluster(ctx context.Context, name string) error {
	return c.post(ctx, "/sauh/cluster/destroy", values("clustername", name), nil)
}

// RemoveNode removes another node, which must be powered off, from the cluster.
func (c *Client) RemoveNode(ctx context.Context, node string) error {
	return c.del(ctx, "/cluster/config/nodes/"+esc(node), nil, nil)
}

// Node is a row of the node list. An unresponsive node has only a name, status and version.
type Node struct {
	Node      string  `json:"node"`
	Status    string  `json:"status"` // "online" or "offline"
	CPU       float64 `json:"cpu"`    // fraction of all cores
	CPUs      int     `json:"maxcpu"`
	Memory    int64   `json:"mem"` // bytes
	MaxMemory int64   `json:"maxmem"`
	UptimeSec int64   `json:"uptime"`
	Version   string  `json:"version,omitempty"` // of its agent when it last started
}

// Nodes lists the members with their load.
func (c *Client) Nodes(ctx context.Context) (list []Node, err error) {
	return list, c.get(ctx, "/nodes", nil, &list)
}

// NodeInfo returns a node's self-reported status.
func (c *Client) NodeInfo(ctx context.Context, node string) (in api.NodeInfo, err error) {
	return in, c.get(ctx, "/sauh/nodes/"+esc(node)+"/info", nil, &in)
}
